//! Finds what a change touches, and recalls it from other clients.

use super::{Changing, Coherent, Recall, open_leases, smb_leases};
use frontend::owners::holds::HeldNames;
use futures_util::future::poll_immediate;
use locking::Need;
use std::pin::pin;
use types::{FileId, FileKind, Leased};
use vfs::{ClientId, Ctx, FsResult};
use vfs::{Effects, Target};

/// Attempts to recall from the holders of the file that a name resolves to. The last attempt keeps the name
/// locks, so other changes to that name wait too.
const TRIES: usize = 8;

/// The objects that a request is about to change.
struct Touched {
    leased: Vec<Leased>,
    /// Files that may be delegated, with the access that the request needs.
    used: Vec<(FileId, Need)>,
    /// Directories in which an existing entry is about to change.
    dirs: Vec<FileId>,
    /// The files that the changing names resolve to.
    led: Vec<Option<FileId>>,
}

impl Coherent {
    /// Waits until no client but that of `ctx` holds a conflicting lease, delegation or unsynced write on the
    /// targets of `effects`.
    ///
    /// # Errors
    /// [`FsError::Delay`] for clients that retry by themselves.
    pub(super) async fn alone<'a>(&'a self, ctx: &'a Ctx, effects: Effects) -> FsResult<Changing<'a>> {
        self.alone_for(ctx, ctx, effects).await
    }

    /// Like [`Self::alone`], where `ctx` is a head session that acts for `holder`, whose delegations stay.
    #[env::boxed]
    pub(super) async fn alone_for<'a>(
        &'a self,
        ctx: &Ctx,
        holder: &Ctx,
        effects: Effects,
    ) -> FsResult<Changing<'a>> {
        self.all_are_back(ctx).await?;
        let places = &effects.targets;
        // A recall at another owner always waits, so the names would be released again at once.
        let crosses = self.has_foreign_names(places);
        let mut names = if crosses { HeldNames::default() } else { self.hold_names(places).await? };
        let mut tries = 1;
        loop {
            let Touched { leased, used, dirs, led } = self.touched(ctx.client, places, effects.need).await?;
            let cached = smb_leases::cache_uses(&effects, &used, &led);
            let mut recall = Recall { leased, used, dirs, cached, replaces: effects.replaces };
            let parts = self.share_out(&mut recall, places, &led);
            let mut asking = pin!(async {
                let mut changing = self.recall(ctx, holder, recall).await?;
                if !parts.is_empty() {
                    changing.foreign = Box::pin(self.recall_at(ctx, parts)).await?;
                }
                FsResult::Ok(changing)
            });
            if !crosses && let Some(changing) = poll_immediate(&mut asking).await {
                return Ok(changing?.with(names, led));
            }
            if tries < TRIES {
                // A kernel that is itself changing one of these names answers the recall only afterwards.
                names = HeldNames::default();
            }
            let changing = asking.await?;
            if tries < TRIES {
                names = Box::pin(self.hold_names(places)).await?;
            }
            if tries == TRIES || Box::pin(self.lead(places)).await? == led {
                if crosses {
                    Box::pin(self.carry_name_leases(ctx.client, places, &led)).await?;
                }
                return Ok(changing.with(names, led));
            }
            tries += 1;
        }
    }

    /// This owner's part of [`Self::alone_for`].
    pub(super) async fn recall(&self, ctx: &Ctx, holder: &Ctx, recall: Recall) -> FsResult<Changing<'_>> {
        for (dir, _) in recall.used.iter().filter(|(_, need)| *need == Need::Names) {
            self.trees.users.note(ctx.client, *dir);
        }
        let uncached = self.break_all(ctx, &recall.cached).await?;
        let using = self.delegating.begin(holder, &recall.used).await?;
        let replacing = self.replace(ctx, &recall.used, recall.replaces).await?;
        let mut changing = open_leases::change(self, ctx.client, recall.leased, &recall.dirs).await?;
        (changing.using, changing.replacing, changing.uncached) = (Some(using), replacing, uncached);
        Ok(changing)
    }

    async fn touched(&self, client: ClientId, places: &[Target], need: Need) -> FsResult<Touched> {
        let (leased, used) = (Vec::with_capacity(4), Vec::with_capacity(3));
        let mut touched = Touched { leased, used, dirs: Vec::new(), led: Vec::new() };
        for place in places {
            match *place {
                Target::Directory(dir) => {
                    touched.leased.push(Leased::Attributes(dir));
                    touched.used.push((dir, Need::Names));
                }
                Target::File(file) => {
                    touched.leased.push(Leased::Attributes(file));
                    touched.used.push((file, need));
                }
                Target::New(dir, ref name) => {
                    let missing = Leased::missing(dir, name);
                    self.failed_lookups.made(client, missing);
                    if !touched.leased.contains(&missing) {
                        touched.leased.push(missing);
                    }
                }
                Target::Entry(dir, ref name) => {
                    touched.leased.push(Leased::missing(dir, name));
                    let found = self.found(dir, name.clone()).await?;
                    touched.led.push(found.map(|(file, _)| file));
                    // Without such an entry there is no file to change.
                    if let Some((file, kind)) = found {
                        touched.leased.extend([Leased::Attributes(file), Leased::Names(file)]);
                        match kind {
                            FileKind::File => touched.used.push((file, need)),
                            FileKind::Directory => touched.used.push((file, Need::Names)),
                            _ => {}
                        }
                        touched.dirs.push(dir);
                    }
                }
            }
        }
        Ok(touched)
    }

    /// Resolves the directory entries among `places`.
    async fn lead(&self, places: &[Target]) -> FsResult<Vec<Option<FileId>>> {
        let mut lead = Vec::new();
        for place in places {
            if let Target::Entry(dir, name) = place {
                lead.push(self.found(*dir, name.clone()).await?.map(|(file, _)| file));
            }
        }
        Ok(lead)
    }
}
