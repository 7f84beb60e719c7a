"""Checks that every link, anchor and image of a built site resolves within that site. Links to other sites are not requested."""

import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.links: set[str] = set()
        self.anchors: set[str] = set()
        self.feed(file.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base":
                self.links.add(value)


def resolves(link: str, file: Path, site: Path, pages: dict[Path, Page]) -> bool:
    url = urlsplit(link)
    if url.scheme or url.netloc:
        return True

    target = (file.parent / unquote(url.path)).resolve() if url.path else file
    if url.fragment:
        return target in pages and unquote(url.fragment) in pages[target].anchors
    return target.is_relative_to(site) and target.is_file()


def main() -> None:
    site = Path(sys.argv[1]).resolve()
    if not any(site.glob("searchindex*.js")):
        sys.exit(f"{site} has no search index")

    pages = {file: Page(file) for file in site.rglob("*.html")}
    links = sorted((file, link) for file, page in pages.items() for link in page.links)
    broken = [f"{file.relative_to(site)}: {link}" for file, link in links if not resolves(link, file, site, pages)]
    if broken:
        sys.exit("broken links:\n" + "\n".join(broken))
    print(f"the links of all {len(pages)} pages resolve")


if __name__ == "__main__":
    main()
