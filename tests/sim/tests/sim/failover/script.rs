//! What a client does, round after round. None of its changes could succeed twice, and most span shards.

use crate::failover::owner::Files;
use bytes::Bytes;
use types::{Cookie, Cred, FileId, Mode, Name, RequestId, SetAttr};
use vfs::*;

const STEPS: u64 = 5;

/// One client. It makes a directory and a file in it, appends to the file, links it into the top directory, and
/// moves it to the directory of the round before.
#[derive(Clone, Default)]
pub(crate) struct Script {
    pub(crate) client: u64,
    /// Requests that were answered.
    pub(crate) completed: u64,
    pub(crate) is_stopped: bool,
    directories: Vec<FileId>,
    files: Vec<FileId>,
}

fn name(text: &str) -> Name {
    Name::new(text.as_bytes().to_vec()).unwrap()
}

/// The sorted names in `dir`, with their files.
pub(crate) async fn list(files: &Files, dir: FileId) -> Vec<(String, FileId)> {
    let request = ReadDir { dir, after: Cookie::START, limit: 1000, attrs: false };
    let entries = files.readdir(&Ctx::new(Cred::root()), request).await.unwrap().entries;
    let mut listed: Vec<_> = entries.into_iter().map(|entry| (entry.name.to_string(), entry.file)).collect();
    listed.sort_by(|a, b| a.0.cmp(&b.0));
    listed
}

impl Script {
    pub(crate) fn new(client: u64) -> Script {
        Script { client, ..Script::default() }
    }

    pub(crate) fn is_between_rounds(&self) -> bool {
        self.completed.is_multiple_of(STEPS)
    }

    /// Every other file is too large to be kept in the metadata store.
    fn content(&self, round: usize) -> Bytes {
        vec![(self.client as usize * 50 + round) as u8; if round.is_multiple_of(2) { 100 } else { 80_000 }]
            .into()
    }

    /// Sends the next request, and returns the script as it is after the answer.
    pub(crate) async fn step(mut self, files: &Files, top: FileId) -> FsResult<Script> {
        let (client, round) = (self.client, (self.completed / STEPS) as usize);
        let request = RequestId { client: client.into(), channel: 0, sequence: self.completed + 1, step: 0 };
        let ctx = Ctx { client: ClientId(request.client), request: Some(request), ..Ctx::new(Cred::root()) };
        let (mode, set) = (Mode(0o755), SetAttr::default());
        match self.completed % STEPS {
            0 => {
                let request = Mkdir { dir: top, name: name(&format!("d{client}-{round}")), mode, set };
                self.directories.push(files.mkdir(&ctx, request).await?.attr.file);
            }
            1 => {
                let request = Mknod {
                    dir: self.directories[round],
                    name: name("new"),
                    kind: NodeKind::File,
                    mode,
                    set,
                };
                self.files.push(files.mknod(&ctx, request).await?.attr.file);
            }
            2 => {
                let (file, offset, data) = (self.files[round], WriteOffset::End, self.content(round));
                files
                    .write(&ctx, Write { file, open: None, offset, data, durability: Durability::File })
                    .await?;
            }
            3 => {
                let name = name(&format!("l{client}-{round}"));
                files.link(&ctx, Link { file: self.files[round], dir: top, name }).await?;
            }
            _ => {
                let (from_dir, to_dir) = (self.directories[round], self.directories[round.saturating_sub(1)]);
                let (from_name, to_name, how) =
                    (name("new"), name(&format!("f{round}")), RenameHow::NoReplace);
                files.rename(&ctx, Rename { from_dir, from_name, to_dir, to_name, how }).await?;
            }
        }
        self.completed += 1;
        Ok(self)
    }

    /// Its names in the top directory.
    pub(crate) fn top_entries(&self) -> Vec<(String, FileId)> {
        let named = |kind: char| {
            move |(round, file): (usize, &FileId)| (format!("{kind}{}-{round}", self.client), *file)
        };
        let directories = self.directories.iter().enumerate().map(named('d'));
        directories.chain(self.files.iter().enumerate().map(named('l'))).collect()
    }

    /// What is wrong with its directories and files, between two rounds.
    pub(crate) async fn check(&self, files: &Files) -> Vec<String> {
        let (ctx, mut problems) = (Ctx::new(Cred::root()), Vec::new());
        for (round, (dir, file)) in self.directories.iter().zip(&self.files).enumerate() {
            let moved_here =
                self.files.iter().enumerate().filter(|(other, _)| other.saturating_sub(1) == round);
            let expected: Vec<_> = moved_here.map(|(other, file)| (format!("f{other}"), *file)).collect();
            let listed = list(files, *dir).await;
            let read =
                files.read(&ctx, Read { file: *file, open: None, offset: 0, length: 1 << 20 }).await.unwrap();
            let links = files.getattr(&ctx, GetAttr { file: *file }).await.unwrap().attr.links;
            if listed != expected || read.data != self.content(round) || links != 2 {
                let (client, bytes) = (self.client, read.data.len());
                problems.push(format!(
                    "client {client}, round {round}: {listed:?}, {bytes} bytes, {links} links"
                ));
            }
        }
        problems
    }
}
