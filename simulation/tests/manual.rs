//! The examples in `docs/simulator/plans.md` and `finding-bugs.md` work: their commands run, for a shorter
//! time and on one node, and their files are those in `examples/`.

use std::path::{Path, PathBuf};
use std::process::Command;

const PROGRAM: &str = "cargo run --release -p quorumgate-simulation -- ";

fn here() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The contents of all code blocks in a language.
fn blocks(language: &str) -> Vec<String> {
    let page = concat!(
        include_str!("../../docs/simulator/plans.md"),
        include_str!("../../docs/simulator/finding-bugs.md")
    );
    let begins = format!("```{language}\n");
    let blocks = page.split(&begins).skip(1);
    blocks.map(|rest| rest.split("```").next().expect("a split has a first part").to_owned()).collect()
}

#[test]
fn its_files_are_the_examples() {
    // A block without a file name is only a part of a plan.
    let files = Vec::from_iter(blocks("yaml").into_iter().filter(|block| block.starts_with("# ")));
    assert_eq!(files.len(), 3);
    for block in files {
        let (name, text) = block.split_once('\n').expect("the first line names the file");
        let file = here().join("examples").join(name.trim_start_matches("# "));
        let example =
            std::fs::read_to_string(&file).unwrap_or_else(|why| panic!("{}: {why}", file.display()));
        assert_eq!(text, example, "{name}");
    }
}

#[test]
fn its_commands_run() {
    // given all commands, each in the folder that the block changes to
    let mut commands = Vec::new();
    for block in blocks("sh") {
        let mut folder = here().parent().expect("the workspace is above").to_owned();
        for line in block.lines() {
            let args = line.strip_prefix(PROGRAM).or(line.strip_prefix("quorumgate-simulation "));
            if let Some(path) = line.strip_prefix("cd ") {
                folder = folder.join(path);
            } else if let Some(args) = args {
                let without_comment = args.split(" #").next().unwrap_or(args);
                commands.push((folder.clone(), without_comment.trim().to_owned()));
            } else {
                panic!("this test does not know {line:?}");
            }
        }
    }
    assert!(commands.len() >= 8);

    // when they run, two at a time, then they succeed
    for pair in commands.chunks(2) {
        std::thread::scope(|scope| {
            for (folder, args) in pair {
                scope.spawn(|| run(folder, args));
            }
        });
    }
}

fn run(folder: &PathBuf, args: &str) {
    let output = std::env::temp_dir().join(format!("quorumgate-manual-{}", std::process::id()));
    let mut args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();

    // For a slow command, it is enough that its file exists.
    let last = args.last().expect("a command").clone();
    let file = match args[0].as_str() {
        // Takes a build.
        "mutants" => Some(here().join("mutants").join(format!("{last}.patch"))),
        // `.ci/run` replays the regression plans, and `.ci/extended sweep` the scenarios.
        "replay" => Some(folder.join(last.trim_end_matches("*.yaml"))),
        _ => None,
    };
    if let Some(file) = file {
        return assert!(file.exists(), "{}", file.display());
    }

    if args.iter().any(|arg| arg == "--gateway") {
        // `library.rs` runs these files.
        args.push("--plan".to_owned());
    }
    for at in 0..args.len() {
        match (args[at].as_str(), args[0].as_str()) {
            ("0..1000", _) => args[at] = "0..1".to_owned(),
            ("20", "meta") => args[at] = "1".to_owned(),
            ("page.html", _) => args[at] = output.display().to_string(),
            _ => {}
        }
    }
    if args.iter().any(|arg| arg == "--seed" || arg == "--seeds") {
        args.extend(["--for", "3s", "--nodes", "1"].map(str::to_owned));
    }

    let ran =
        Command::new(env!("CARGO_BIN_EXE_quorumgate-simulation")).args(&args).current_dir(folder).output();
    let ran = ran.expect("the simulator was built with this test");
    let _ = std::fs::remove_file(&output);
    let output = [ran.stdout, ran.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(ran.status.success(), "{args:?}: {output}");
}
