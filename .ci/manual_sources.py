"""An mdBook preprocessor that adds the table of contents, and a page for each source file or folder that the manual links to.

Such links leave `docs/`, so they work in a clone but would break in the site. With these pages, the site needs no hosted repository.
"""

import json
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
# Code blocks are matched too, so that links inside them stay unchanged.
CODE_OR_LINK = re.compile(r"```.*?```|\]\((?P<path>\.\./[^)#]*)[^)]*\)", re.DOTALL)

Chapter = dict[str, Any]


def chapters(items: list[Any]) -> Iterator[Chapter]:
    for item in items:
        if "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def page_of(source: Path) -> str:
    # Web servers often hide folders such as `.ci`.
    name = str(source.relative_to(ROOT)).replace(".", "_")
    return f"source/{name}.md"


def redirect_links(chapter: Chapter) -> set[Path]:
    """Points the links that leave the manual at source pages, and returns their original targets."""
    folder = (DOCS / chapter["path"]).parent
    sources = set()

    def redirect(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = (folder / match["path"]).resolve()
        if target.is_relative_to(DOCS):
            return match[0]
        if not target.is_relative_to(ROOT) or not target.exists():
            sys.exit(f"{chapter['path']} links to {match['path']}, which is not in the repository")

        sources.add(target)
        return f"]({os.path.relpath(DOCS / page_of(target), folder)})"

    chapter["content"] = CODE_OR_LINK.sub(redirect, chapter["content"])
    return sources


def render(source: Path) -> str:
    if source.is_dir():
        entries = "".join(f"* `{entry.name}`\n" for entry in sorted(source.iterdir()))
        return f"This folder of the repository contains:\n\n{entries}"

    text = source.read_text(encoding="utf-8", errors="replace")
    fence = "```"
    while fence in text:
        fence += "`"
    return f"{fence}{source.suffix[1:]}\n{text.rstrip()}\n{fence}\n"


def new_item(name: str, path: str, body: str, number: list[int] | None) -> dict[str, Chapter]:
    content = f"# {name}\n\n{body}"
    return {"Chapter": {"name": name, "content": content, "number": number, "path": path, "source_path": path, "sub_items": [], "parent_names": []}}


def main() -> None:
    if sys.argv[1:2] == ["supports"]:
        return

    _, book = json.load(sys.stdin.buffer)
    items = book["items"]
    sources = {source for chapter in chapters(items) for source in redirect_links(chapter)}

    # mdBook renders SUMMARY.md only as the sidebar, but the front page links to it.
    contents = (DOCS / "SUMMARY.md").read_text(encoding="utf-8").removeprefix("# Contents").replace("\n# ", "\n## ")
    items.insert(1, new_item("Contents", "SUMMARY.md", contents, None))

    # The sidebar nests chapters by their numbers, although it does not show them.
    section = len(items)
    parent = new_item("Source files", "source/index.md", "The sidebar lists the files of the repository that the manual links to.", [section])
    for position, source in enumerate(sorted(sources), start=1):
        child = new_item(str(source.relative_to(ROOT)), page_of(source), render(source), [section, position])
        parent["Chapter"]["sub_items"].append(child)
    items.append(parent)
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
