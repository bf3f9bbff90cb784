//! The options of mount(8) that a mount knows.

use crate::arguments::with_home;
use std::path::PathBuf;
use std::str::FromStr;

/// What `-o` says. All is as mount(8) has it by default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) read_only: bool,
    pub(crate) no_suid: bool,
    pub(crate) no_dev: bool,
    pub(crate) no_exec: bool,
    /// `allow_other` was asked for. Without it, others are let in where the system permits.
    pub(crate) allow_other: bool,
    /// The last option that asked for access times.
    pub(crate) access_times: Option<String>,
    /// Reads set the access times of files.
    pub(crate) relatime: bool,
    /// Idmapped bind mounts can be made.
    pub(crate) idmap: bool,
    /// Requests must come through io_uring.
    pub(crate) io_uring: bool,
    pub(crate) no_prefetch: bool,
    /// Changes below new directories are buffered.
    pub(crate) write_behind: bool,
    /// Connections to the nodes of a cluster try RDMA.
    pub(crate) rdma: bool,
    /// Changes these of a mount that is there.
    pub(crate) remount: bool,
    /// The daemon's data folder, for lines in fstab(5).
    pub(crate) data: Option<PathBuf>,
    /// Nodes of the cluster, for a mount with a token.
    pub(crate) cluster: Vec<String>,
    /// The file with the mount token.
    pub(crate) token_file: Option<PathBuf>,
    /// Where messages go.
    pub(crate) log: Option<PathBuf>,
}

impl FromStr for Options {
    type Err = String;

    fn from_str(list: &str) -> Result<Options, String> {
        Options::parse(list, false)
    }
}

impl Options {
    /// Later options win. What mount(8) or systemd do themselves is passed on to us all the same, and is
    /// accepted; what nobody knows only when `sloppy`.
    pub(crate) fn parse(list: &str, sloppy: bool) -> Result<Options, String> {
        let remount = list.split(',').any(|option| option == "remount");
        let mut options = Options { remount, ..Options::default() };
        for option in list.split(',').filter(|option| !option.is_empty()) {
            match option.split_once('=').unwrap_or((option, "")) {
                ("ro", "") => options.read_only = true,
                ("rw", "") => options.read_only = false,
                ("nosuid", "") => options.no_suid = true,
                ("suid", "") => options.no_suid = false,
                ("nodev", "") => options.no_dev = true,
                ("dev", "") => options.no_dev = false,
                ("noexec", "") => options.no_exec = true,
                ("exec", "") => options.no_exec = false,
                ("defaults", "") => {
                    let Options {
                        remount,
                        allow_other,
                        idmap,
                        io_uring,
                        write_behind,
                        rdma,
                        data,
                        cluster,
                        token_file,
                        log,
                        ..
                    } = options;
                    options = Options {
                        remount,
                        allow_other,
                        idmap,
                        io_uring,
                        write_behind,
                        rdma,
                        data,
                        cluster,
                        token_file,
                        log,
                        ..Options::default()
                    };
                }
                ("user" | "users" | "owner" | "group", "") => {
                    (options.no_suid, options.no_dev, options.no_exec) = (true, true, true);
                }
                ("data", folder) if !folder.is_empty() => options.data = Some(with_home(folder.into())),
                ("cluster", host) if !host.is_empty() => options.cluster.push(host.to_owned()),
                ("token_file", file) if !file.is_empty() => options.token_file = Some(with_home(file.into())),
                ("log", file) if !file.is_empty() => options.log = Some(with_home(file.into())),
                ("allow_other", "") => options.allow_other = true,
                ("prefetch", "") => options.no_prefetch = false,
                ("noprefetch", "") => options.no_prefetch = true,
                ("write_behind", "") => options.write_behind = true,
                ("rdma", "") => options.rdma = true,
                ("idmap", "") => options.idmap = true,
                ("io_uring", "") => options.io_uring = true,
                (name @ ("atime" | "relatime" | "strictatime" | "diratime"), "") => {
                    options.relatime |= name != "diratime";
                    options.access_times = Some(name.to_owned())
                }
                ("noatime", "") => (options.access_times, options.relatime) = (None, false),
                ("auto" | "noauto" | "nofail" | "_netdev" | "nouser" | "async", "") => {}
                // Every mount behaves so.
                (
                    "default_permissions"
                    | "nodiratime"
                    | "norelatime"
                    | "nostrictatime"
                    | "nomand"
                    | "symfollow"
                    | "nonempty"
                    | "big_writes",
                    "",
                ) => {}
                // Hints that a file system may ignore.
                ("lazytime" | "nolazytime" | "iversion" | "noiversion" | "silent" | "loud", "") => {}
                (name, _) if name.starts_with("x-") || name.starts_with("X-") || name == "comment" => {}
                ("remount", "") => {}
                // mount(8) says what the kernel shows of the mount that is there.
                ("user_id" | "group_id" | "max_read", _) if remount => {}
                _ if sloppy => {}
                _ => return Err(format!("mount option '{option}' is unknown")),
            }
        }
        if options.cluster.is_empty() != options.token_file.is_none() {
            return Err("the mount options 'cluster' and 'token_file' need each other".to_owned());
        }
        Ok(options)
    }

    /// Tells the user about options that are accepted and not obeyed.
    pub(crate) fn warn(&self) {
        match self.access_times.as_deref() {
            Some("strictatime") => eprintln!("plexus: mount option 'strictatime' works as 'relatime'"),
            Some("diratime") => eprintln!("plexus: mount option 'diratime' has no effect"),
            _ => {}
        }
    }

    /// As they are written.
    pub(crate) fn list(&self) -> String {
        let flags = [
            (self.read_only, "ro"),
            (self.no_suid, "nosuid"),
            (self.no_dev, "nodev"),
            (self.no_exec, "noexec"),
            (self.relatime, "relatime"),
            (self.allow_other, "allow_other"),
            (self.no_prefetch, "noprefetch"),
            (self.idmap, "idmap"),
            (self.io_uring, "io_uring"),
            (self.write_behind, "write_behind"),
            (self.rdma, "rdma"),
        ];
        let set: Vec<&str> = flags.into_iter().filter(|(set, _)| *set).map(|(_, name)| name).collect();
        set.join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_of_fstab_are_taken_and_the_later_wins() {
        let options: Options =
            "rw,_netdev,x-systemd.automount,nosuid,ro,suid,data=/d,noexec".parse().unwrap();
        let wanted =
            Options { read_only: true, no_exec: true, data: Some("/d".into()), ..Options::default() };
        assert_eq!(options, wanted);
        assert_eq!(options.list(), "ro,noexec");
        assert_eq!("user,dev".parse::<Options>().unwrap().list(), "nosuid,noexec");
        assert_eq!("rdma,defaults".parse::<Options>().unwrap().list(), "rdma");
        assert_eq!("".parse::<Options>().unwrap(), Options::default());
    }

    #[test]
    fn a_line_in_fstab_can_name_a_cluster_and_a_token() {
        let options: Options = "cluster=a,cluster=b:1,token_file=/t,defaults".parse().unwrap();
        assert_eq!(
            (options.cluster, options.token_file),
            (vec!["a".into(), "b:1".into()], Some("/t".into()))
        );
        assert!("cluster=a".parse::<Options>().is_err());
    }

    #[test]
    fn a_remount_takes_what_the_kernel_shows_of_a_mount() {
        let shown =
            "ro,noatime,remount,user_id=0,group_id=0,default_permissions,allow_other,max_read=1048576";
        let wanted = Options { remount: true, read_only: true, allow_other: true, ..Options::default() };
        assert_eq!(shown.parse::<Options>().unwrap(), wanted);
        assert!("ro,user_id=0".parse::<Options>().is_err());
    }

    #[test]
    fn what_would_do_nothing_is_refused() {
        for bad in ["sync", "ro=1", "data=", "ro,acl", "cluster="] {
            assert!(bad.parse::<Options>().is_err(), "{bad}");
            assert!(Options::parse(bad, true).is_ok(), "{bad}");
        }
    }
}
