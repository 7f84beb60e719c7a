"""Runs the examples of the previous release's manual, from git history, against a new binary.

The guides and the quickstart must print what that release's pages show. Its example files, and the complete
configurations elsewhere in its manual, must pass `check`. `quorumgate-simulation` must be beside the binary.
"""

import argparse
import re
import secrets
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# The release's own runners know the conventions of its pages, and find those pages relative to themselves.
RUNNERS = ["tests/third_party/guides.py", "tests/third_party/quickstart.py"]
YAML_BLOCK = re.compile(r"^```yaml\n(.*?)^```$", re.DOTALL | re.MULTILINE)
TOP_LEVEL_KEY = re.compile(r"^(\w+):", re.MULTILINE)
TIMEOUT_SECONDS = 120
# The changelog's upgrade steps that apply to a documented configuration: the release's text, and its replacement.
UPGRADE_STEPS = {", protocol_max: 4}": "}"}


def extract(release: str, tree: Path) -> None:
    paths = ["README.md", "docs", "config/examples", *RUNNERS]
    archive = subprocess.run(["git", "archive", release, *paths], cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if archive.returncode:
        sys.exit(f"Cannot read the manual of {release}. It needs the full git history.")
    subprocess.run(["tar", "-x"], cwd=tree, input=archive.stdout, check=True)


def example_files(tree: Path) -> Iterator[tuple[str, str]]:
    """The path and content of each example configuration."""
    for file in sorted(tree.glob("config/examples/**/*.yaml")):
        yield str(file.relative_to(tree)), file.read_text()


def documented_configurations(tree: Path) -> Iterator[tuple[str, str]]:
    """The position and content of each complete gateway or node file that the guides' runner does not check."""
    for page in [tree / "README.md", *sorted(tree.glob("docs/**/*.md"))]:
        text = page.read_text()
        for old, new in UPGRADE_STEPS.items():
            text = text.replace(old, new)
        start = text.index("```console") if page.parent.name == "guides" else 0

        for block in YAML_BLOCK.finditer(text, start):
            keys = set(TOP_LEVEL_KEY.findall(block[1]))
            # Such a block continues an earlier one of its page.
            lacks_issuers = "issuers: [" in block[1] and "issuers" not in keys
            if (keys >= {"upstreams", "routes"} and not lacks_issuers) or keys >= {"name", "data", "cluster"}:
                line = text.count("\n", 0, block.start()) + 1
                yield f"{page.relative_to(tree)}:{line}", block[1]


def create_credentials(binary: Path, folder: Path) -> None:
    """Creates the secret and the certificates that the examples refer to."""
    (folder / "dev.secret").write_text(secrets.token_hex(32))
    nodes = [f"node-{number}" for number in range(1, 6)]
    for arguments in [["--out", "pki", "--non-voter", *nodes], ["--out", ".", "gw-1"]]:
        command = [str(binary), "pki", *arguments]
        subprocess.run(command, cwd=folder, stdout=subprocess.DEVNULL, check=True, timeout=TIMEOUT_SECONDS)


def are_valid(binary: Path, folder: Path, what: str, configurations: dict[str, str]) -> bool:
    assert configurations, f"the release has no {what}"

    passed = 0
    for place, content in configurations.items():
        file = folder / "example.yaml"
        file.write_text(content)
        done = subprocess.run(
            [binary, "check", file], capture_output=True, text=True, check=False, timeout=TIMEOUT_SECONDS
        )
        if done.returncode:
            print(f"FAIL {place}:\n{done.stdout}{done.stderr}")
        else:
            passed += 1

    print(f"{passed} of {len(configurations)} {what} are valid", flush=True)
    return passed == len(configurations)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--release", required=True, help="the commit of the release, such as 023b0637")
    args = parser.parse_args()
    binary = args.binary.resolve()

    with tempfile.TemporaryDirectory() as folder:
        tree = Path(folder)
        extract(args.release, tree)
        create_credentials(binary, tree)

        results = [
            are_valid(binary, tree, "example files", dict(example_files(tree))),
            are_valid(binary, tree, "documented configurations", dict(documented_configurations(tree))),
        ]
        for runner in RUNNERS:
            done = subprocess.run([sys.executable, tree / runner, "--binary", binary], check=False)
            results.append(done.returncode == 0)

    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
