//! The paths of the file routes: their text form, their resolution, and the errors that name them.

use admin::errors::invalid;
use admin::{ControlError, ErrorKind};
use types::{Attr, Cred, FileKind, FsError, Name};
use vfs::{Ctx, Filesystem, GetAttr, Lookup, Vfs};

/// The caller as whom administrators work on files.
pub fn root() -> Ctx {
    // The event log has the administrator's name and address.
    let origin = vfs::audit::Origin { protocol: vfs::audit::Protocol::Console, address: None, user: None };
    Ctx { origin: Some(origin), ..Ctx::new(Cred::root()) }
}

/// A filesystem and the names below its root. None is `.` or `..`.
#[derive(Clone)]
pub struct FilePath {
    filesystem: String,
    names: Vec<Name>,
}

/// Writes each byte that is not UTF-8 as NUL and two hex digits.
pub fn encode(name: &Name) -> String {
    let mut text = String::new();
    for chunk in name.as_bytes().utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| format!("\0{byte:02x}")));
    }
    text
}

/// The inverse of [`encode`].
pub fn decode(text: &str) -> Result<Vec<u8>, ControlError> {
    let mut parts = text.split('\0');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let escaped = |(hex, rest)| Some((u8::from_str_radix(hex, 16).ok().filter(|it| *it >= 0x80)?, rest));
        let (byte, rest): (u8, &str) =
            part.split_at_checked(2).and_then(escaped).ok_or_else(|| invalid("a name cannot contain NUL"))?;
        bytes.push(byte);
        bytes.extend(rest.as_bytes());
    }
    Ok(bytes)
}

impl FilePath {
    /// Parses `FILESYSTEM/PATH`.
    pub fn parse(text: &str) -> Result<FilePath, ControlError> {
        let mut parts = text.split('/').filter(|part| !part.is_empty());
        let filesystem = parts.next().filter(|name| config::is_filesystem_name(name));
        let filesystem = filesystem.ok_or_else(|| invalid("a path begins with the name of a filesystem"))?;
        let rule = "a name has at most 255 bytes, and is not \".\" or \"..\"";
        let names = parts.map(|part| Name::new(decode(part)?).map_err(|_| invalid(rule)));
        Ok(FilePath { filesystem: filesystem.to_owned(), names: names.collect::<Result<_, _>>()? })
    }

    /// The names below the filesystem's root.
    pub fn names(&self) -> &[Name] {
        &self.names
    }

    /// The path of an entry of this directory.
    pub fn join(mut self, name: Name) -> FilePath {
        self.names.push(name);
        self
    }

    /// The path with only the first `depth` names.
    pub fn ancestor(&self, depth: usize) -> FilePath {
        FilePath {
            filesystem: self.filesystem.clone(),
            names: self.names.iter().take(depth).cloned().collect(),
        }
    }

    /// The last name; for a root directory, that of its filesystem.
    pub fn name(&self) -> String {
        self.names.last().map_or_else(|| self.filesystem.clone(), encode)
    }

    /// The file itself, also if it is a symbolic link.
    pub async fn find(&self, vfs: &dyn Vfs) -> Result<Attr, ControlError> {
        self.walk(vfs, &self.names).await
    }

    /// The directory and the name in it.
    pub async fn parent(&self, vfs: &dyn Vfs) -> Result<(Attr, Name), ControlError> {
        let Some((name, above)) = self.names.split_last() else {
            return Err(invalid(format!("{} is the root of a filesystem", self.filesystem)));
        };
        match self.walk(vfs, above).await? {
            dir if dir.kind == FileKind::Directory => Ok((dir, name.clone())),
            _ => Err(self.error(FsError::NotDirectory)),
        }
    }

    /// Looks up one name of this path.
    pub async fn lookup(&self, vfs: &dyn Vfs, dir: &Attr, name: &Name) -> Result<Attr, ControlError> {
        if dir.kind != FileKind::Directory {
            return Err(self.error(FsError::NotDirectory));
        }
        let found = vfs.lookup(&root(), Lookup { dir: dir.file, name: name.clone() }).await;
        found.map(|reply| reply.attr).map_err(|error| self.error(error))
    }

    async fn walk(&self, vfs: &dyn Vfs, names: &[Name]) -> Result<Attr, ControlError> {
        let filesystem = vfs.filesystem(&root(), Filesystem { name: self.filesystem.clone() }).await;
        let file = filesystem.map_err(|error| self.error(error))?.root;
        let mut attr = vfs.getattr(&root(), GetAttr { file }).await.map_err(|error| self.error(error))?.attr;
        for name in names {
            attr = self.lookup(vfs, &attr, name).await?;
        }
        Ok(attr)
    }

    /// An error of an operation on this path.
    pub fn error(&self, error: FsError) -> ControlError {
        use FsError as E;
        let kind = match error {
            E::NotFound | E::Stale => ErrorKind::NotFound,
            E::NotDirectory | E::IsDirectory | E::IsSymlink | E::WrongKind => ErrorKind::Invalid,
            E::Invalid | E::NameTooLong | E::FileTooLarge | E::CrossFilesystem => ErrorKind::Invalid,
            E::ShareConflict => {
                return self.refusal(
                    ErrorKind::Conflict,
                    "a client has it open and denies this; see `plexus explain locks`",
                );
            }
            E::Io | E::Uncertain => ErrorKind::Failed,
            _ => ErrorKind::Conflict,
        };
        self.refusal(kind, error)
    }

    /// An error that names this path.
    pub fn refusal(&self, kind: ErrorKind, why: impl std::fmt::Display) -> ControlError {
        ControlError::new(kind, format!("{self}: {why}"))
    }
}

impl std::fmt::Display for FilePath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.filesystem)?;
        self.names.iter().try_for_each(|name| write!(f, "/{}", String::from_utf8_lossy(name.as_bytes())))
    }
}
