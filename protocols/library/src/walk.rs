//! Resolves many paths in rounds. Each round takes one step of every path, and sends equal steps once.

use crate::session::Session;
use crate::{Stat, errors};
use bytes::Bytes;
use rpc::reads::ReadRequest;
use rustix::io::Errno;
use std::collections::HashMap;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use types::{Attr, FileId, FileKind, Name, NameError};
use vfs::{FsResult, GetAttr, Lookup, ReadLink, Reply, Vfs};

/// The paths that are resolved at once.
const WINDOW: usize = 2048;
const PATH_BYTES_MAX: usize = 4095;
const SYMLINKS_MAX: u32 = 40;

/// A name to look up in a directory, or a symbolic link to read.
type Step = (FileId, Option<Name>);

#[derive(Default)]
struct Walk {
    /// The inodes on the way from the root, without it.
    found: Vec<Attr>,
    /// The remaining components, the next one last.
    rest: Vec<Bytes>,
    symlinks: u32,
}

fn name(component: Bytes) -> Result<Name, Errno> {
    Name::new(component)
        .map_err(|error| if error == NameError::TooLong { Errno::NAMETOOLONG } else { Errno::INVAL })
}

impl Walk {
    fn new(path: &[u8]) -> Result<Walk, Errno> {
        if path.len() > PATH_BYTES_MAX {
            return Err(Errno::NAMETOOLONG);
        }
        let mut walk = Walk::default();
        walk.prepend(&Bytes::copy_from_slice(path));
        Ok(walk)
    }

    fn prepend(&mut self, path: &Bytes) {
        self.rest.extend(path.rsplit(|byte| *byte == b'/').map(|component| path.slice_ref(component)));
    }

    /// Returns `None` at the end of the path.
    fn next_step(&mut self, root: FileId) -> Result<Option<Step>, Errno> {
        loop {
            let (file, kind) =
                self.found.last().map_or((root, FileKind::Directory), |attr| (attr.file, attr.kind));
            if kind == FileKind::Symlink {
                self.symlinks += 1;
                return if self.symlinks > SYMLINKS_MAX { Err(Errno::LOOP) } else { Ok(Some((file, None))) };
            }
            let Some(component) = self.rest.pop() else { return Ok(None) };
            if kind != FileKind::Directory {
                return Err(Errno::NOTDIR);
            }
            match &component[..] {
                b"" | b"." => {}
                b".." => drop(self.found.pop().ok_or(Errno::XDEV)?),
                _ => return Ok(Some((file, Some(name(component)?)))),
            }
        }
    }

    fn advance(&mut self, reply: &FsResult<Reply>) -> Result<(), Errno> {
        match reply {
            Ok(Reply::Lookup(entry)) => self.found.push(entry.attr.clone()),
            // It names a file of some machine, not of this filesystem.
            Ok(Reply::ReadLink(link)) if link.target.starts_with(b"/") => return Err(Errno::XDEV),
            Ok(Reply::ReadLink(link)) => {
                self.found.pop();
                self.prepend(&link.target);
            }
            Ok(_) => return Err(Errno::IO),
            Err(error) => return Err(errors::errno(*error)),
        }
        Ok(())
    }
}

/// Takes each walk to its end or its error.
async fn finish(session: &Session, walks: &mut [Result<Walk, Errno>]) -> io::Result<()> {
    loop {
        let (mut positions, mut requests) = (HashMap::<Step, usize>::new(), Vec::<ReadRequest>::new());
        let mut waiting = Vec::new();
        for state in &mut *walks {
            let Ok(walk) = state.as_mut() else { continue };
            match walk.next_step(session.root) {
                Ok(Some(step)) => {
                    let position = *positions.entry(step.clone()).or_insert_with(|| {
                        requests.push(match step {
                            (dir, Some(name)) => ReadRequest::Lookup(Lookup { dir, name }),
                            (file, None) => ReadRequest::ReadLink(ReadLink { file }),
                        });
                        requests.len() - 1
                    });
                    waiting.push((state, position));
                }
                Ok(None) => {}
                Err(error) => *state = Err(error),
            }
        }
        if requests.is_empty() {
            return Ok(());
        }
        let replies = session.read_many(requests).await?;
        for (state, position) in waiting {
            let Ok(walk) = state.as_mut() else { continue };
            if let Err(error) = walk.advance(&replies[position]) {
                *state = Err(error);
            }
        }
    }
}

pub(crate) async fn stat(session: &Session, paths: &[&Path]) -> io::Result<Vec<io::Result<Stat>>> {
    let mut stats = Vec::with_capacity(paths.len());
    for window in paths.chunks(WINDOW) {
        let mut walks: Vec<_> = window.iter().map(|path| Walk::new(path.as_os_str().as_bytes())).collect();
        finish(session, &mut walks).await?;
        for walk in walks {
            stats.push(match walk.map(|mut walk| walk.found.pop()) {
                Ok(Some(attr)) => Ok(session.key.stat(&attr)),
                Ok(None) => {
                    let root = session.vfs.getattr(&session.ctx, GetAttr { file: session.root });
                    Ok(session.key.stat(&session.reply(root).await?.attr))
                }
                Err(error) => Err(io::Error::from(error)),
            });
        }
    }
    Ok(stats)
}

async fn end_of(session: &Session, walk: Walk) -> io::Result<FileId> {
    let mut walks = [Ok(walk)];
    finish(session, &mut walks).await?;
    let [walk] = walks;
    Ok(walk?.found.last().map_or(session.root, |attr| attr.file))
}

/// The inode at a path.
pub(crate) async fn file(session: &Session, path: &Path) -> io::Result<FileId> {
    end_of(session, Walk::new(path.as_os_str().as_bytes())?).await
}

/// The directory of a path's last component, and that component. It must be a name.
pub(crate) async fn entry(session: &Session, path: &Path) -> io::Result<(FileId, Name)> {
    let mut walk = Walk::new(path.as_os_str().as_bytes())?;
    // The empty component that remains requires a directory.
    let last = name(walk.rest.first_mut().map(std::mem::take).unwrap_or_default())?;
    Ok((end_of(session, walk).await?, last))
}
