#!/usr/bin/env python3
"""Regenerates the mutant patches that no longer apply to the working tree.

    simulation/mutants/refresh.py REVISION      a revision to which the patches still apply

Each mutation is transferred token by token, so it follows moved files, renamed identifiers, rewritten comments and
reformatting. Read the resulting diff. Patches that are reported as failed must be rewritten by hand. So must two patches
that apply alone but not together, because one changes a context line of the other.
"""

import collections
import difflib
import functools
import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TOKEN = re.compile(r"""//[^\n]*|'(?:\\.|[^\\'])'|"(?:[^"\\]|\\.)*"|\w+|\S""", re.DOTALL)
NGRAM = 5
# The tokens around a mutation that identify its file.
CONTEXT = 80


class TransferError(Exception):
    """The mutated code has changed too much."""


class Source:
    """Rust source code as tokens, without comments."""

    def __init__(self, text: str) -> None:
        matches = [match for match in TOKEN.finditer(text) if not match[0].startswith("//")]
        self.text = text
        self.tokens = [match[0] for match in matches]
        self.spans = [match.span() for match in matches]


def run(*command: str, stdin: str = "", cwd: Path = ROOT) -> str:
    return subprocess.run(command, input=stdin, cwd=cwd, capture_output=True, text=True, check=True).stdout


def ngrams(tokens: list[str]) -> set[tuple[str, ...]]:
    return {tuple(tokens[start : start + NGRAM]) for start in range(len(tokens) - NGRAM)}


@functools.cache
def working_tree() -> dict[str, set[tuple[str, ...]]]:
    paths = run("git", "ls-files", "*.rs").split()
    return {path: ngrams(Source((ROOT / path).read_text()).tokens) for path in paths}


def align(old: Source, new: Source) -> tuple[dict[int, int], dict[str, str]]:
    """Returns the new index of each old token that survives, and the most frequent new name of each identifier."""
    indexes: dict[int, int] = {}
    matcher = difflib.SequenceMatcher(None, old.tokens, new.tokens, autojunk=False)
    for _, old_start, old_end, new_start, new_end in matcher.get_opcodes():
        if old_end - old_start == new_end - new_start:
            indexes.update(zip(range(old_start, old_end), range(new_start, new_end), strict=True))
    votes: dict[str, collections.Counter[str]] = collections.defaultdict(collections.Counter)
    for old_index, new_index in indexes.items():
        if old.tokens[old_index].isidentifier() and new.tokens[new_index].isidentifier():
            votes[old.tokens[old_index]][new.tokens[new_index]] += 1
    return indexes, {name: counts.most_common(1)[0][0] for name, counts in votes.items()}


def transfer(old: Source, mutant: Source) -> str:
    """Returns a diff that makes the change from `old` to `mutant` in the working tree."""
    matcher = difflib.SequenceMatcher(None, old.tokens, mutant.tokens, autojunk=False)
    changes = [opcode[1:] for opcode in matcher.get_opcodes() if opcode[0] != "equal"]
    surroundings = ngrams(old.tokens[max(changes[0][0] - CONTEXT, 0) : changes[0][1] + CONTEXT])
    path = max(working_tree(), key=lambda candidate: len(working_tree()[candidate] & surroundings))
    new = Source((ROOT / path).read_text())
    indexes, names = align(old, new)
    text = new.text
    for start, end, mutant_start, mutant_end in reversed(changes):
        before, after = indexes.get(start - 1), indexes.get(end)
        if before is None or after is None or abs((after - before) - (end - start + 1)) > (end - start) // 3:
            raise TransferError(f"the mutated code was not found in {path}")
        inserted = mutant.text[mutant.spans[mutant_start - 1][1] : mutant.spans[mutant_end][0]]
        inserted = TOKEN.sub(lambda match: names.get(match[0], match[0]), inserted)
        text = text[: new.spans[before][1]] + inserted + text[new.spans[after][0] :]
    text = run("rustfmt", "--edition", "2024", stdin=text)
    lines = difflib.unified_diff(new.text.splitlines(True), text.splitlines(True), f"a/{path}", f"b/{path}", n=2)
    return f"diff --git a/{path} b/{path}\n" + "".join(lines)


def refresh(patch: Path, revision: str) -> None:
    text = patch.read_text()
    originals = {path: run("git", "show", f"{revision}:{path}") for path in re.findall(r"^--- a/(\S+)", text, re.MULTILINE)}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        for path, original in originals.items():
            (folder / path).parent.mkdir(parents=True, exist_ok=True)
            (folder / path).write_text(original)
        run("git", "apply", stdin=text, cwd=folder)
        diffs = [transfer(Source(original), Source((folder / path).read_text())) for path, original in originals.items()]
    patch.write_text(text[: text.index("diff --git ")] + "".join(diffs))


def apply_errors(patches: list[Path]) -> str:
    """Returns git's errors for applying the patches one after the other, or nothing if all apply."""
    text = "".join(patch.read_text() for patch in patches)
    try:
        run("git", "apply", "--check", stdin=text)
    except subprocess.CalledProcessError as error:
        return str(error.stderr)
    return ""


def main(revision: str) -> int:
    status = 0
    patches = sorted(Path(__file__).resolve().parent.glob("*.patch"), key=lambda patch: patch.stem)
    for patch in patches:
        if not apply_errors([patch]):
            continue
        try:
            refresh(patch, revision)
            print(f"{patch.stem}: regenerated")
        except (TransferError, subprocess.CalledProcessError) as error:
            print(f"{patch.stem}: FAILED: {error}")
            status = 1

    if status == 0 and (errors := apply_errors(patches)):
        print(f"The patches do not apply together:\n{errors}")
        return 1
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]) if len(sys.argv) == 2 else __doc__)
