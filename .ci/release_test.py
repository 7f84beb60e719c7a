"""Tests .ci/release in a temporary repository, whose builds and suites are stand-ins."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

PATIENCE_S = 60
COMMON = """
built_gateway() {
    echo build >>target/runs
    eval "${BUILD:-}"
    for suffix in '' -controller -simulation; do install -D source "target/release/quorumgate$suffix"; done
}
release_files() {
    echo files >>target/runs
    eval "${FILES:-}"
    name=quorumgate-1.0.0-linux-$(uname -m)
    mkdir -p "$1"
    echo "$(cat source)-pgo" >target/pgo
    for suffix in '' -controller -simulation; do install -D target/pgo "target/$name/quorumgate$suffix"; done
    tar -czf "$1/$name.tar.gz" -C target "$name"
}
"""
EXTENDED = r"""#!/bin/bash -e
[ "$1" != --list ] || exec printf 'packages 1 waits text\nfirst %s waits text\nsecond 1 alone text\n' "${LIMIT:-1}"
[ "$1" != --missing-data ] || exit 0
echo "$1:$(cat "$BINARY")" >>target/runs
[ "$1" != first ] || eval "$FIRST"
"""
WHOLE_CHECK = ("build", "first:old", "second:old", "files", "packages:old-pgo")
HANG = "sh -c 'echo $$ >target/pid; mv target/pid target/child; exec sleep 100'; true"


class ReleaseTest(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.root / ".ci").mkdir()
        shutil.copy(Path(__file__).with_name("release"), self.root / ".ci")
        (self.root / ".ci/common.sh").write_text(COMMON)
        (self.root / ".ci/extended").write_text(EXTENDED)
        (self.root / ".ci/extended").chmod(0o755)
        (self.root / ".gitignore").write_text("target")
        (self.root / "Cargo.toml").write_text('workspace.package.version = "1.0.0"')
        (self.root / "source").write_text("old")
        self.commit()

    def commit(self) -> None:
        git = ["git", "-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false"]
        for arguments in (["init"], ["add", "."], ["commit", "--message=Change"]):
            subprocess.run(git + arguments, cwd=self.root, check=True, capture_output=True)

    def start(self, *arguments: str, **variables: str) -> subprocess.Popen[str]:
        command = [sys.executable, ".ci/release", *arguments]
        return subprocess.Popen(command, cwd=self.root, env=os.environ | variables, stdout=subprocess.PIPE, text=True)

    def finish(self, process: subprocess.Popen[str], status: int) -> str:
        printed, _ = process.communicate(timeout=PATIENCE_S)
        self.assertEqual(process.returncode, status, printed)
        return printed

    def release(self, status: int, *arguments: str, **variables: str) -> str:
        return self.finish(self.start(*arguments, **variables), status)

    def assert_runs(self, *expected: str) -> None:
        self.assertEqual((self.root / "target/runs").read_text().split(), list(expected))

    def test_a_part_is_no_pass_and_the_rest_resumes(self) -> None:
        self.assertRegex(self.release(1, "first"), r"second +\| not run")
        self.release(0)
        self.assert_runs(*WHOLE_CHECK)

    def test_a_failure_a_skip_and_a_timeout_replace_a_pass(self) -> None:
        self.release(0)
        self.assertRegex(self.release(1, "first", FIRST="false"), r"first +\| failed")
        self.assertRegex(self.release(1, FIRST="echo Skipped a part"), r"first +\| skipped")
        self.assertRegex(self.release(1, FIRST=HANG, LIMIT="0.005"), r"first +\| timed out")

    def test_no_suite_runs_after_a_failed_build(self) -> None:
        self.assertRegex(self.release(1, BUILD="false"), r"build +\| failed")
        self.assert_runs("build")

    def test_the_environment_cannot_narrow_a_suite(self) -> None:
        self.release(0, FIRST='[ "$ONLY/$SEEDS/$FUZZ_SECONDS" = /0..325/120 ]', ONLY="one", SEEDS="0..1", FUZZ_SECONDS="1")

    def test_the_release_files_wait_until_the_other_rows_pass(self) -> None:
        self.assertRegex(self.release(1, FIRST="false"), r"files +\| not run")
        self.assert_runs("build", "first:old", "second:old")

    def test_a_fix_is_built_and_older_rows_keep_their_commit(self) -> None:
        self.release(1, FIRST="false")
        (self.root / "source").write_text("new")
        self.commit()

        table = self.release(0)

        commits = dict(re.findall(r"(\w+) +\| passed \| (\w+)", table))
        self.assertEqual(commits["first"], commits["build"])
        self.assertNotEqual(commits["first"], commits["second"])
        self.assertRegex(table, r"second .* \(earlier build\)")
        self.assert_runs("build", "first:old", "second:old", "build", "first:new", "files", "packages:new-pgo")

    def test_only_its_name_rebuilds_the_release_files(self) -> None:
        self.release(0)
        (self.root / "source").write_text("new")

        self.assertRegex(self.release(0, "first", "packages"), r"first +\| passed \| \w+ \(dirty\)")
        self.assertRegex(self.release(0, "files"), r"packages .* \(earlier build\)")
        self.assert_runs(*WHOLE_CHECK, "build", "first:new", "packages:old-pgo", "files")

    def test_other_binaries_do_not_count_for_the_release(self) -> None:
        self.release(1, "build")
        folder = self.root / "target/release"
        (folder / "quorumgate").write_text("other")

        self.assertIn("(trial)", self.release(0, "--binaries", str(folder)))
        self.release(1, "--table")
        self.release(0)
        self.assert_runs("build", "packages:other", "first:other", "second:other", *WHOLE_CHECK[1:])

        self.release(1, "--binaries", str(folder), "first", FIRST="false")
        self.release(0, "--table")

    def test_a_failed_build_keeps_the_previous_files(self) -> None:
        self.release(0)
        self.release(1, "files", FILES="false")
        self.assertTrue(list(self.root.glob("target/release-check/*/files/*.tar.gz")))

    def test_two_invocations_run_everything_once(self) -> None:
        for process in [self.start(), self.start()]:
            self.finish(process, 0)
        self.assert_runs(*WHOLE_CHECK)

    def test_an_interruption_stops_the_children_of_a_suite(self) -> None:
        process = self.start(FIRST=HANG)
        child = self.root / "target/child"
        while not child.exists():
            self.assertIsNone(process.poll())
            time.sleep(0.01)

        process.terminate()

        self.assertRegex(self.finish(process, 1), r"first +\| interrupted")
        self.assertRaises(ProcessLookupError, os.kill, int(child.read_text()), 0)
        self.assert_runs("build", "first:old")


if __name__ == "__main__":
    unittest.main()
