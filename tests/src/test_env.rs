//! The directory, processes and mounts of one test.

use crate::watchdog::Watchdog;
use crate::{Process, eventually};
use anyhow::{Context, Result, bail};
use boomfs_drill::cluster::Plan;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::CString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;
use tempfile::TempDir;

/// Concurrent tests per core. Tests mostly wait, but an overloaded machine causes spurious elections and timeouts.
const TESTS_PER_CORE: usize = 3;
/// How long one command may take. A drill that has destroyed a last replica waits 30 s for each failing read of it.
const COMMAND: Duration = Duration::from_secs(300);
/// How long a command that has timed out may take to stop its own processes and mounts.
const CLEANUP: Duration = Duration::from_secs(30);
/// How long a test may use its mounts.
const TEST: Duration = Duration::from_secs(600);

static OPEN: Mutex<usize> = Mutex::new(0);
static CLOSED: Condvar = Condvar::new();

/// The temporary directory of one test. Dropping it unmounts and removes its contents.
pub struct TestEnv {
    binary: PathBuf,
    // Taken out to keep the directory if unmounting fails.
    directory: Option<TempDir>,
    mounts: Mutex<Vec<PathBuf>>,
    watchdog: Option<Watchdog>,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Its exit code; `None`: a signal ended it.
    pub code: Option<i32>,
    /// Its stdout.
    pub stdout: String,
    /// Its stderr.
    pub stderr: String,
}

impl Outcome {
    /// Returns stdout if the command succeeded, and otherwise an error with all its output.
    pub fn ok(self) -> Result<String> {
        if self.code != Some(0) {
            bail!("{self}");
        }
        Ok(self.stdout)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "exit code {:?}; stdout: {:?}; stderr: {:?}",
            self.code, self.stdout, self.stderr
        )
    }
}

impl TestEnv {
    /// An environment for the binary at a path, which is `env!("CARGO_BIN_EXE_boomfs")` in tests of its package.
    pub fn new(binary: &str) -> Result<TestEnv> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut open = OPEN.lock().unwrap_or_else(PoisonError::into_inner);
        while *open >= TESTS_PER_CORE * cores {
            open = CLOSED.wait(open).unwrap_or_else(PoisonError::into_inner);
        }
        *open += 1;
        drop(open);
        let directory = tempfile::Builder::new().prefix("boomfs-test-").tempdir();
        let mut env = TestEnv {
            binary: PathBuf::from(binary),
            directory: None,
            mounts: Mutex::default(),
            watchdog: None,
        };
        env.directory = Some(directory.context("cannot make a temporary directory")?);
        env.watchdog = Some(Watchdog::start(env.path(".").canonicalize()?, TEST));
        Ok(env)
    }

    /// Changes the time after which the test's mounts are aborted, which fails it. The default is ten minutes.
    pub fn set_deadline(&self, from_now: Duration) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.set_deadline(from_now);
        }
    }

    /// The plan of a multi-process cluster in the environment's directory.
    pub fn plan(&self, namenodes: usize, datanodes: usize) -> Plan {
        Plan {
            binary: self.binary.clone(),
            folder: self.path("cluster"),
            config: self.path("config"),
            namenodes,
            datanodes,
            namespaces: false,
            disks: None,
            reads: "lease",
        }
    }

    /// A path in the environment's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.as_ref().map_or_else(
            || PathBuf::from(name),
            |directory| directory.path().join(name),
        )
    }

    /// Creates a mount point that is unmounted when the test ends.
    pub fn mountpoint(&self, name: &str) -> Result<PathBuf> {
        let path = self.path(name);
        self.watch_mount(&path);
        // After a kill the path may be a dead mount, on which even `stat` fails.
        match std::fs::create_dir(&path) {
            Err(e) if e.kind() != std::io::ErrorKind::AlreadyExists => {
                Err(e).with_context(|| path.display().to_string())
            }
            _ => Ok(path),
        }
    }

    /// Mounts a tmpfs of `mib` MiB in the environment's directory.
    pub fn disk(&self, name: &str, mib: u64) -> Result<PathBuf> {
        let path = self.mountpoint(name)?;
        let size = CString::new(format!("size={mib}m"))?;
        mount("disk", &path, "tmpfs", MountFlags::empty(), size.as_c_str())
            .with_context(|| format!("cannot mount a disk on {}", path.display()))?;
        Ok(path)
    }

    /// Remembers to unmount a path at the end.
    pub fn watch_mount(&self, path: &Path) {
        let mut mounts = self.mounts.lock().unwrap_or_else(PoisonError::into_inner);
        if !mounts.iter().any(|known| known == path) {
            mounts.push(path.to_owned());
        }
    }

    /// A `boomfs` command that runs in the environment's directory.
    pub fn command<S: AsRef<std::ffi::OsStr>>(&self, args: &[S]) -> Command {
        let mut command = self.isolated(&self.binary);
        command.args(args);
        command
    }

    /// A command that does not see the developer's own cluster, configuration or certificates.
    fn isolated(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"BOOMFS_") {
                command.env_remove(name);
            }
        }
        command
            .env_remove("NOTIFY_SOCKET")
            .env("BOOMFS_CONFIG", "")
            .env("XDG_CONFIG_HOME", self.path("config"))
            .env("XDG_STATE_HOME", self.path("state"))
            .current_dir(self.path("."));
        command
    }

    /// Starts the binary and leaves it running. A mount gets the options in `BOOMFS_TEST_MOUNT_OPTIONS` before its own.
    /// `BOOMFS_TEST_CALLERS` hides the callers from a mount: `foreign` gives it a PID namespace, and `untraceable`
    /// denies it ptrace access.
    pub fn start<S: AsRef<std::ffi::OsStr>>(&self, args: &[S]) -> Result<Process> {
        let name = args
            .iter()
            .take(1)
            .map(|arg| arg.as_ref().to_string_lossy())
            .collect::<String>();
        let (subcommand, rest) = args.split_at(args.len().min(1));
        let is_mount = ["up", "mount"].contains(&name.as_str());
        let callers = std::env::var("BOOMFS_TEST_CALLERS").ok();
        let wrapper: &[&str] = match callers.as_deref().filter(|_| is_mount) {
            None => &[],
            Some("foreign") => &["unshare", "--pid", "--fork", "--kill-child"],
            Some("untraceable") => &[
                "setpriv",
                "--bounding-set=-sys_ptrace",
                "--inh-caps=-sys_ptrace",
            ],
            Some(other) => bail!("BOOMFS_TEST_CALLERS must be foreign or untraceable, not {other}"),
        };
        let mut command = self.command(subcommand);
        if let Some((program, options)) = wrapper.split_first() {
            command = self.isolated(Path::new(program));
            command.args(options).arg(&self.binary).args(subcommand);
        }
        if is_mount && let Some(options) = std::env::var_os("BOOMFS_TEST_MOUNT_OPTIONS") {
            command.arg("-o").arg(options);
        }
        let mut process = Process::start(&format!("boomfs {name}"), command.args(rest))?;
        if wrapper.contains(&"--fork") {
            process.follow_fork()?;
        }
        Ok(process)
    }

    /// A shell script that runs in this directory with its certificates. `$BOOMFS` is the binary.
    pub fn shell(&self, script: &str) -> Command {
        let mut command = self.isolated(Path::new("sh"));
        command
            .args(["-euc", script])
            .env("BOOMFS", &self.binary)
            .env("LC_ALL", "C");
        command
    }

    /// Runs a [`TestEnv::shell`] script, for at most five minutes.
    pub fn script(&self, script: &str) -> Result<Outcome> {
        run(script, &mut self.shell(script), COMMAND)
    }

    /// Runs `boomfs`, for at most five minutes. A nonzero exit code is not an error.
    pub fn boomfs<S: AsRef<std::ffi::OsStr>>(&self, args: &[S]) -> Result<Outcome> {
        run("boomfs", &mut self.command(args), COMMAND)
    }

    /// Runs a shell script in a directory and returns its stdout. It must succeed within five minutes.
    pub fn sh(&self, directory: &Path, script: &str) -> Result<String> {
        let mut command = Command::new("sh");
        command
            .arg("-euc")
            .arg(script)
            .current_dir(directory)
            .env("LC_ALL", "C");
        let ran = run("sh", &mut command, COMMAND)?;
        ran.ok()
            .with_context(|| format!("in {}: {script}", directory.display()))
    }
}

fn run(name: &str, command: &mut Command, deadline: Duration) -> Result<Outcome> {
    let directory = tempfile::tempdir()?;
    let file = |name: &str| std::fs::File::create(directory.path().join(name));
    let read = |name: &str| {
        std::fs::read(directory.path().join(name))
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    };
    // Use files, because a background process would keep an inherited pipe open.
    command
        .stdin(std::process::Stdio::null())
        .stdout(file("out")?)
        .stderr(file("err")?);
    let mut child = command
        .spawn()
        .with_context(|| format!("cannot start {name}"))?;
    let ended = eventually(deadline, name, || {
        child.try_wait()?.context("it still runs")
    });
    match ended {
        Ok(status) => Ok(Outcome {
            code: status.code(),
            stdout: read("out")?,
            stderr: read("err")?,
        }),
        Err(why) => {
            let _ = kill_process(Pid::from_child(&child), Signal::TERM);
            let _ = eventually(CLEANUP, name, || child.try_wait()?.context("it still runs"));
            let _ = child.kill();
            bail!(
                "{why:#}; stdout: {:?}; stderr: {:?}",
                read("out")?,
                read("err")?
            )
        }
    }
}

fn is_mounted(path: &Path) -> bool {
    let text = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let path = path.to_string_lossy();
    text.lines()
        .any(|line| line.split(' ').nth(4) == Some(path.as_ref()))
}

impl Drop for TestEnv {
    fn drop(&mut self) {
        let mounts =
            std::mem::take(&mut *self.mounts.lock().unwrap_or_else(PoisonError::into_inner));
        let mut left = false;
        for path in mounts {
            // Force the unmount: a killed process cannot exit while it waits for a FUSE request.
            let flags = UnmountFlags::DETACH | UnmountFlags::FORCE;
            while is_mounted(&path) && unmount(&path, flags).is_ok() {}
            left |= is_mounted(&path);
        }
        if left && let Some(directory) = self.directory.take() {
            // Removing the directory would also delete the mounted files.
            let kept = directory.keep();
            eprintln!(
                "something is still mounted in {}; it is left there",
                kept.display()
            );
        }
        *OPEN.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        CLOSED.notify_one();
        let aborted = self.watchdog.take().map(Watchdog::stop).unwrap_or_default();
        assert!(
            aborted.is_empty() || std::thread::panicking(),
            "the test passed its deadline, so its mounts were aborted: {aborted:?}"
        );
    }
}
