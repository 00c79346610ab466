//! MooseFS with three copies, on the hosts and disks of the first NameNode and of the DataNodes.

use crate::setup::CLIENT;
use anyhow::{Context, Result, ensure};
use boomfs_drill::hosts::Hosts;
use boomfs_drill::{Process, eventually};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const MASTER: &str = "namenode-1";
const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a server, whose setting `key` names a file with the contents that `prepare` returns.
fn serve(
    hosts: &Hosts,
    host: &str,
    program: &str,
    key: &str,
    prepare: impl Fn(&Path) -> Result<String>,
) -> Result<Process> {
    let dir = hosts.disk(host).context("no disk")?.join("moosefs");
    fs::create_dir_all(dir.join("chunks"))?;
    fs::write(dir.join("list"), prepare(&dir)?)?;
    let (shown, master) = (dir.display(), hosts.address(MASTER)?);
    let user = "WORKING_USER=root\nWORKING_GROUP=root\nNICE_LEVEL=0";
    let config = format!("{user}\nDATA_PATH={shown}\n{key}={shown}/list\nMASTER_HOST={master}\n");
    fs::write(dir.join("config"), config)?;
    let mut command = hosts.command(host, program)?;
    Process::start(
        program,
        command
            .args(["-f", "-c"])
            .arg(dir.join("config"))
            .arg("start"),
    )
}

pub(crate) fn start(hosts: &Hosts) -> Result<Vec<Process>> {
    let mut servers = vec![serve(
        hosts,
        MASTER,
        "mfsmaster",
        "EXPORTS_FILENAME",
        |dir| {
            fs::copy("/var/lib/mfs/metadata.mfs.empty", dir.join("metadata.mfs"))?;
            Ok("* / rw,alldirs,admin,maproot=0:0\n".to_owned())
        },
    )?];
    for host in ["datanode-1", "datanode-2", "datanode-3"] {
        let disks = |dir: &Path| Ok(format!("{}/chunks\n", dir.display()));
        servers.push(serve(
            hosts,
            host,
            "mfschunkserver",
            "HDD_CONF_FILENAME",
            disks,
        )?);
    }
    // The chunk servers register within two reconnection intervals.
    std::thread::sleep(Duration::from_secs(10));
    Ok(servers)
}

/// Unmounted on drop.
pub(crate) struct Mount {
    place: PathBuf,
    _process: Process,
}

impl Mount {
    pub(crate) fn start(hosts: &Hosts, place: PathBuf) -> Result<Mount> {
        fs::create_dir_all(&place)?;
        let mut command = hosts.command(CLIENT, "mfsmount")?;
        command.args(["-f", "-o", "mfsnice=0", "-H", &hosts.address(MASTER)?]);
        let _process = Process::start("mfsmount", command.arg(&place))?;
        let mount = Mount { place, _process };
        eventually(TIMEOUT, "mounting MooseFS", || {
            let set = hosts
                .command(CLIENT, "mfssetgoal")?
                .arg("3")
                .arg(&mount.place)
                .output()?;
            ensure!(set.status.success(), "{set:?}");
            Ok(())
        })?;
        Ok(mount)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // The mount may have failed.
        let _ = Command::new("umount").arg("-l").arg(&self.place).output();
    }
}
