"""Writes the licenses of the libraries in the released binaries into a folder."""

import argparse
import json
import re
import shutil
import subprocess
from collections import defaultdict
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
PROGRAMS = {"quorumgate", "quorumgate-controller", "quorumgate-simulation"}
LICENSE_FILE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
RULE = "=" * 80

Package = dict[str, Any]


def output(*command: str) -> str:
    return subprocess.check_output(command, cwd=ROOT, text=True).strip()


def dependencies() -> list[Package]:
    """The third-party packages that the programs use, without those of tests and build scripts."""
    host = output("rustc", "--print", "host-tuple")
    metadata = json.loads(output("cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={host}"))
    edges = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}

    pending = [package["id"] for package in metadata["packages"] if package["name"] in PROGRAMS]
    used = set(pending)
    while pending:
        for edge in edges[pending.pop()]:
            is_normal = any(kind["kind"] is None for kind in edge["dep_kinds"])
            if is_normal and edge["pkg"] not in used:
                used.add(edge["pkg"])
                pending.append(edge["pkg"])
    return [package for package in metadata["packages"] if package["id"] in used and package["source"]]


def license_texts(package: Package) -> list[str]:
    """Searches subfolders too, because a bundled C library has its own license."""
    folder = Path(package["manifest_path"]).parent
    paths = [path for path in folder.rglob("*") if LICENSE_FILE.match(path.name) and path.suffix != ".rs"]
    return sorted({path.read_text("utf-8", errors="replace").strip() for path in paths if path.is_file()})


def notices(packages: list[Package]) -> str:
    """An index of the packages, then each distinct text once."""
    lines = ["quorumgate uses these Rust crates. Their license texts follow the list.", ""]
    users = defaultdict(list)
    for package in packages:
        name = f"{package['name']} {package['version']}"
        lines.append(f"{name}: {package['license']}")
        texts = license_texts(package)
        if not texts:
            authors = ", ".join(package["authors"]) or f"the authors of {package['name']}"
            lines.append(f"    By {authors}. The crate has no license file, so the standard text applies.")
        for text in texts:
            users[text].append(name)

    for text, names in users.items():
        lines += ["", RULE, *names, RULE, "", text]
    return "\n".join(lines) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    folder = parser.parse_args().folder

    folder.mkdir(parents=True, exist_ok=True)
    (folder / "crates.txt").write_text(notices(dependencies()), "utf-8")
    sysroot = Path(output("rustc", "--print", "sysroot"))
    shutil.copyfile(sysroot / "share/doc/rust/COPYRIGHT-library.html", folder / "rust-standard-library.html")


if __name__ == "__main__":
    main()
