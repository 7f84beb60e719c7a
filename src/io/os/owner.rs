//! File ownership. What root creates in another user's directory belongs to that user, so that the service
//! can open the result of `sudo quorumgate cluster restore`.
//!
//! An existing file never changes its owner, because it could be a link to any file of the system.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown};
use std::path::Path;
use std::sync::Once;

use rustix::fs::{Mode, OFlags};

/// Data directories and those of `pki` contain secrets.
const MODE_DIR: u32 = 0o700;

pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Opens `path` with `options`, which must permit its creation. A new file gets its directory's owner.
pub fn open(options: &OpenOptions, path: &Path) -> io::Result<File> {
    match options.clone().create_new(true).open(path) {
        Ok(file) => inherit_owner(&file, path).map(|()| file),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => options.open(path),
        Err(error) => Err(error),
    }
}

/// Creates `dir` and its missing parents. Each gets its parent's owner, and is private to that user.
pub fn create_dir_all(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let missing: Vec<&Path> = dir.ancestors().take_while(|path| !path.is_dir()).collect();

    for path in missing.into_iter().rev() {
        match DirBuilder::new().mode(MODE_DIR).create(path) {
            Ok(()) => {}
            // Another process has just created it.
            Err(_) if path.is_dir() => continue,
            Err(error) => return Err(error),
        }
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        inherit_owner(&File::from(rustix::fs::open(path, flags, Mode::empty())?), path)?;
    }
    Ok(())
}

fn inherit_owner(created: &File, path: &Path) -> io::Result<()> {
    static WARNING: Once = Once::new();

    if !is_root() {
        return Ok(());
    }
    let path = std::path::absolute(path)?;
    let Some(dir) = path.parent() else { return Ok(()) };
    let metadata = fs::metadata(dir)?;
    let uid = metadata.uid();

    // Not an error: some mounts have no owners, and in a container root may lack the capability.
    if uid != 0
        && let Err(error) = fchown(created, Some(uid), Some(metadata.gid()))
    {
        let dir = dir.display();
        WARNING.call_once(|| {
            crate::print::notice(&format!(
                "warning: new files in {dir} belong to root: {error}. If the node runs as the owner of that \
                 directory, run `chown -R {uid} {dir}`.\n"
            ));
        });
    }
    Ok(())
}

/// Adds the remedy to an error from opening `path`, a file that a node needs, if permission was denied.
pub fn with_remedy(error: io::Error, path: &Path) -> io::Error {
    if error.kind() != ErrorKind::PermissionDenied {
        return error;
    }

    // Everything below a directory that this process cannot enter is invisible to it.
    let remedy = match path.ancestors().find(|ancestor| ancestor.exists()) {
        Some(dir) if dir != path => format!("give the node's user access to the directory {}", dir.display()),
        _ => format!(
            "the node's user needs access to this file. For the systemd unit, run `sudo chown quorumgate {}`",
            path.display()
        ),
    };
    io::Error::new(error.kind(), format!("{error}; {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_files_get_the_owner_of_their_directory() {
        // given a directory with a file; only root can give the directory to another user
        let home = tempfile::tempdir().expect("a temporary directory");
        let owner = |path: &str| fs::metadata(home.path().join(path)).expect("it exists").uid();
        fs::write(home.path().join("old"), "").expect("written");
        let creator = owner("old");
        let _ = std::os::unix::fs::chown(home.path(), Some(65_534), None);

        // when
        create_dir_all(&home.path().join("a/b")).expect("created");
        for path in ["old", "a/b/new"] {
            open(OpenOptions::new().append(true).create(true), &home.path().join(path)).expect("opened");
        }

        // then
        assert_eq!(["a", "a/b", "a/b/new"].map(owner), [owner("."); 3]);
        assert_eq!(owner("old"), creator);
    }

    #[test]
    fn the_remedy_names_the_file_or_the_directory_that_hides_it() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let key = dir.path().join("key");
        let message = |kind: ErrorKind| with_remedy(kind.into(), &key).to_string();
        assert!(
            message(ErrorKind::PermissionDenied).ends_with(&format!("directory {}", dir.path().display()))
        );

        fs::write(&key, "").expect("written");
        assert!(
            message(ErrorKind::PermissionDenied).contains(&format!("chown quorumgate {}", key.display()))
        );
        assert!(!message(ErrorKind::TimedOut).contains("chown"));
    }
}
