//! Finds the files of a node that root can open, but the user of its service cannot.
//!
//! That user is taken to be the owner of the data directory. `setpriv` runs each test as the user, so that
//! groups and ACLs count. Where `setpriv` is missing, nothing is reported.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use config::identity::SecretSource;
use config::node::NodeFile;
use gateway_io::os::owner;

/// The `User` of the packaged systemd unit.
const UNIT_USER: &str = "quorumgate";
const UNIT_NODE_FILE: &str = "/etc/quorumgate/node.yaml";

pub struct ServiceUser {
    name: String,
    gid: u32,
}

impl ServiceUser {
    /// `None` unless this process is root, and `data` is in a directory of another user.
    pub fn of(data: &Path) -> Option<Self> {
        if !owner::is_root() {
            return None;
        }
        let mut dirs = data.ancestors().filter_map(|dir| fs::metadata(dir).ok());
        let dir = dirs.find(|dir| dir.uid() != 0)?;

        let by_id = Self { name: dir.uid().to_string(), gid: dir.gid() };
        let output = by_id.command("id").arg("-un").output().ok()?;
        let name = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        output.status.success().then_some(Self { name, gid: dir.gid() })
    }

    /// In any other user's directory, the node may also be run by root.
    pub fn is_certain(&self) -> bool {
        self.name == UNIT_USER
    }

    /// A key of the node file and a message for each file that this user cannot open.
    pub fn problems(&self, node_file: &Path, node: &NodeFile) -> Vec<(&'static str, String)> {
        let mut files = tls_files(node);
        files.extend(secret_files(node));
        // Any other node file may be a draft.
        if std::path::absolute(node_file).is_ok_and(|path| path == Path::new(UNIT_NODE_FILE)) {
            files.push(("name", UNIT_NODE_FILE.into()));
        }

        let mut problems = Vec::new();
        for (key, file) in files {
            if file.is_file() && self.is_denied("-r", &file) {
                problems.push((key, self.describe_unreadable(&file)));
            }
        }

        if self.is_denied_data(&node.data) {
            let name = &self.name;
            let data = node.data.display();
            let message = format!("user {name} cannot write to its data: run `sudo chown -R {name}: {data}`");
            problems.push(("data", message));
        }
        problems
    }

    fn describe_unreadable(&self, file: &Path) -> String {
        let name = &self.name;
        let closed_dirs = file.ancestors().skip(1).take_while(|dir| self.is_denied("-x", dir));
        let remedy = match closed_dirs.last() {
            Some(dir) => {
                format!("move the file, or give that user access to the directory {}", dir.display())
            }
            None => format!("run `sudo chown {name} {}`", file.display()),
        };
        format!("user {name}, who owns the data directory, cannot read {}: {remedy}", file.display())
    }

    /// Subdirectories, such as `lost+found`, do not count.
    fn is_denied_data(&self, data: &Path) -> bool {
        let Ok(entries) = fs::read_dir(data) else { return false };
        let mut files = entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file());
        self.is_denied("-w", data) || files.any(|file| self.is_denied("-w", &file))
    }

    /// - `access`: an option of test(1).
    fn is_denied(&self, access: &str, path: &Path) -> bool {
        let output = self.command("test").arg(access).arg(path).output();
        output.is_ok_and(|output| output.status.code() == Some(1)) && path.exists()
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new("setpriv");
        command.arg(format!("--reuid={}", self.name)).arg(format!("--regid={}", self.gid));
        command.args(["--init-groups", "--reset-env", program]);
        command
    }
}

fn tls_files(node: &NodeFile) -> Vec<(&'static str, PathBuf)> {
    let mut files = Vec::new();
    if let Some(tls) = &node.cluster.tls {
        files.extend([&tls.ca, &tls.certificate, &tls.key].map(|file| ("cluster.tls", file.clone())));
    }

    for (key, https) in [
        ("https", node.https.clone()),
        ("admin.https", node.admin_https.clone()),
        ("admin.controller", node.admin_controller.as_ref().map(|controller| controller.https())),
        ("quota_service.tls", node.quota_service.as_ref().and_then(|service| service.https())),
    ] {
        let Some(https) = https else { continue };
        let pairs = https.certificates.into_iter().flat_map(|pair| [pair.certificate, pair.key]);
        files.extend(pairs.chain(https.client_ca).map(|file| (key, file)));
    }

    let client_cas = node.listeners.values().filter_map(|listener| listener.client_ca.clone());
    files.extend(client_cas.map(|file| ("listeners", file)));
    files
}

fn secret_files(node: &NodeFile) -> Vec<(&'static str, PathBuf)> {
    let mut receivers = Vec::new();
    receivers.extend(node.alerts.iter().map(|it| ("alerts", it.secret.as_ref(), &it.credentials)));
    receivers
        .extend(node.usage_webhook.iter().map(|it| ("usage_webhook", it.secret.as_ref(), &it.credentials)));
    receivers.extend(node.traces.iter().map(|it| ("traces", None, &it.credentials)));

    let tokens = node.quota_service.iter().flat_map(|service| &service.tokens);
    let mut secrets: Vec<_> = tokens.map(|token| ("quota_service.tokens", token)).collect();
    for (key, signing_secret, credentials) in receivers {
        secrets.extend(signing_secret.map(|secret| (key, secret)));
        let Some(credentials) = credentials else { continue };
        let password = credentials.basic_auth.as_ref().map(|basic| &basic.password);
        let all = credentials.headers.values().chain(&credentials.bearer_token).chain(password);
        secrets.extend(all.map(|secret| (key, secret)));
    }

    let files = secrets.into_iter().filter_map(|(key, secret)| match secret {
        SecretSource::File(file) => Some((key, node.folder.join(file))),
        SecretSource::Env(_) => None,
    });
    files.collect()
}
