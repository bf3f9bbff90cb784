//! Delegations: who is offered one, and what holders are asked (RFC 8881 sections 10.4, 10.9 and 20).

use crate::backchannel::CallError;
use crate::clients::Client;
use crate::compound::{Compound, FileRef};
use crate::server::Shared;
use crate::state::DelegationState;
use env::awake;
use nfs_wire::{
    Ace, Bitmap, CbArgs, CbGetattrArgs, CbRecallArgs, CbReply, OpenDelegation, ReadDelegation, SpaceLimit,
    Stateid, Status, WhyNoDelegation, WriteDelegation, attr,
};
use std::sync::Arc;
use std::time::Duration;
use types::{Attr, Cred, Delegation, FileKind};
use vfs::{
    AskHolder, Close, Ctx, Delegate, FsResult, GetAttr, HolderQuestion, Lookup, NotDelegated, Open,
    OpenAccess, OpenId, OpenTarget, Vfs,
};
use xdr::{Decoder, Opaque};

/// What a client would like to be delegated (OPEN4_SHARE_ACCESS_WANT_...).
pub(crate) const WANT_MASK: u32 = 0xff00;
const WANT_NO_PREFERENCE: u32 = 0;
const WANT_READ: u32 = 0x0100;
const WANT_WRITE: u32 = 0x0200;
const WANT_ANY: u32 = 0x0300;
const WANT_NO_DELEGATION: u32 = 0x0400;
const WANT_CANCEL: u32 = 0x0500;
/// Pause before a holder that cannot be asked now is asked again.
const AGAIN: Duration = Duration::from_millis(100);

/// What an OPEN asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Wish {
    /// This, as the client says or as fits what it opens.
    Some(Delegation),
    /// What it had before a restart.
    Again(Delegation),
    /// Nothing: it has a delegation, or asks for none where none is explained.
    Nothing,
    /// None, and to be told why.
    None(WhyNone),
}

/// Why none is given, known before anything is asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WhyNone {
    NotWanted,
    Cancelled,
    /// It fits nothing that is delegated.
    Unfit,
}

/// A file or directory, as the client is about to see it.
pub(crate) struct Candidate<'a> {
    pub(crate) file: &'a FileRef,
    pub(crate) attr: &'a Attr,
    /// The directory entry that has led to the file; `None` if the client has used a handle.
    pub(crate) entry: Option<Lookup>,
}

impl Candidate<'_> {
    /// Linux does not revalidate the name of a delegated file. One check after the grant is enough, because a
    /// later rename or unlink recalls the delegation.
    async fn has_name(&self, vfs: &dyn Vfs, ctx: &Ctx) -> bool {
        let Some(entry) = self.entry.clone() else { return true };
        vfs.lookup(ctx, entry).await.is_ok_and(|found| found.attr.file == self.attr.file)
    }
}

/// What an OPEN with these bits and rights asks for. As others do it, a file is delegated for writing to who opens it for both, and for reading to
/// who opens it for that.
pub(crate) fn wish(share_access: u32, access: OpenAccess) -> Result<Wish, Status> {
    let fits = match access {
        OpenAccess { read: true, write: true } => Some(Delegation::Write),
        OpenAccess { read: true, write: false } => Some(Delegation::Read),
        OpenAccess { read: false, .. } => None,
    };
    Ok(match share_access & WANT_MASK {
        WANT_NO_PREFERENCE => fits.map_or(Wish::Nothing, Wish::Some),
        WANT_READ if access.read => Wish::Some(Delegation::Read),
        WANT_WRITE if fits == Some(Delegation::Write) => Wish::Some(Delegation::Write),
        WANT_ANY => fits.map_or(Wish::None(WhyNone::Unfit), Wish::Some),
        WANT_READ | WANT_WRITE => Wish::None(WhyNone::Unfit),
        WANT_NO_DELEGATION => Wish::None(WhyNone::NotWanted),
        WANT_CANCEL => Wish::None(WhyNone::Cancelled),
        _ => return Err(Status::Inval),
    })
}

fn none(why: WhyNone) -> OpenDelegation {
    OpenDelegation::NoneExt(match why {
        WhyNone::NotWanted => WhyNoDelegation::NotWanted(()),
        WhyNone::Cancelled => WhyNoDelegation::Cancelled(()),
        WhyNone::Unfit => WhyNoDelegation::Contention(false),
    })
}

/// The answer to a wish that is not looked into.
pub(crate) fn unasked(wish: Wish) -> OpenDelegation {
    match wish {
        Wish::None(why) => none(why),
        Wish::Some(_) | Wish::Again(_) | Wish::Nothing => OpenDelegation::None(()),
    }
}

/// The delegation for a file that the client has opened. With `explain`, the client has stated what it wants, and a
/// refusal gives the reason.
pub(crate) async fn offer(
    c: &Compound<'_>,
    client: &Arc<Client>,
    candidate: &Candidate<'_>,
    wish: Wish,
    explain: bool,
) -> OpenDelegation {
    let (kind, reclaim) = match wish {
        Wish::Some(kind) => (kind, false),
        Wish::Again(kind) => (kind, true),
        Wish::Nothing | Wish::None(_) => return unasked(wish),
    };
    if candidate.attr.kind != FileKind::File {
        return not_given(NotDelegated::NotSupported, explain);
    }
    match give(c, client, candidate, kind, reclaim).await {
        Ok(stateid) => given(stateid, kind),
        Err(why) => not_given(why, explain),
    }
}

/// That nothing is delegated, and why, where the client wants to know.
pub(crate) fn not_given(why: NotDelegated, explain: bool) -> OpenDelegation {
    if !explain {
        return OpenDelegation::None(());
    }
    OpenDelegation::NoneExt(match why {
        NotDelegated::Contended => WhyNoDelegation::Contention(false),
        NotDelegated::Held => WhyNoDelegation::NotSuppUpgrade(()),
        NotDelegated::Full => WhyNoDelegation::Resource(false),
        NotDelegated::NotSupported => WhyNoDelegation::NotSuppFtype(()),
    })
}

fn given(stateid: Stateid, kind: Delegation) -> OpenDelegation {
    // Nobody is let in without the server being asked (ACCESS).
    let permissions = Ace { kind: 0, flag: 0, mask: 0, who: Opaque::default() };
    if kind == Delegation::Read {
        return OpenDelegation::Read(ReadDelegation { stateid, recall: false, permissions });
    }
    // No space is promised to what waits at the client: it is to be written when the file is closed, as without a delegation.
    let space_limit = SpaceLimit::Size(0);
    OpenDelegation::Write(WriteDelegation { stateid, recall: false, space_limit, permissions })
}

/// Delegates the candidate, if it is unchanged and still has its name.
pub(crate) async fn give(
    c: &Compound<'_>,
    client: &Arc<Client>,
    candidate: &Candidate<'_>,
    kind: Delegation,
    reclaim: bool,
) -> Result<Stateid, NotDelegated> {
    let Candidate { file, attr, .. } = *candidate;
    if !c.shared.grants_delegations() {
        return Err(NotDelegated::NotSupported);
    }
    if attr.links == 0 && !reclaim {
        return Err(NotDelegated::Contended);
    }
    // Who cannot be asked is given nothing.
    if !c.shared.clients.can_be_called(client) || !client.state().table.has_room() {
        return Err(NotDelegated::Full);
    }
    let ctx = Ctx { client: client.vfs, impatient: true, ..Ctx::new(file.cred.clone()) };
    let wanted = Delegate { file: file.file, kind, reclaim };
    let _granting = client.state().grants.clone();
    let id = c.vfs().delegate(&ctx, wanted).await?;
    let Ok((open, change)) = hold(c.vfs(), &ctx, wanted).await else {
        c.vfs().give_back(id);
        return Err(NotDelegated::Contended);
    };
    // Nothing would notify the client of a change that came before the grant.
    let is_as_seen = reclaim || change == attr.change && candidate.has_name(c.vfs(), &ctx).await;
    let delegation = DelegationState { id, kind, open, handle: file.handle().encode(), change };
    let entered = {
        let mut state = client.state();
        (is_as_seen && !state.ended).then(|| state.table.delegated(file.file, delegation))
    };
    let Some(stateid) = entered else {
        close(c.shared, client, open).await;
        c.vfs().give_back(id);
        return Err(NotDelegated::Contended);
    };
    Ok(stateid)
}

/// The open behind a delegation that is in force, and the change attribute of what is delegated.
async fn hold(vfs: &dyn Vfs, ctx: &Ctx, given: Delegate) -> FsResult<(Option<OpenId>, u64)> {
    let Delegate { file, kind, reclaim } = given;
    if kind == Delegation::Directory {
        return Ok((None, vfs.getattr(ctx, GetAttr { file }).await?.attr.change));
    }
    // What is read and written through it goes on when the file is closed.
    let request = Open {
        target: OpenTarget::File(file),
        access: OpenAccess { read: true, write: kind == Delegation::Write },
        deny: OpenAccess::default(),
        create: None,
        truncate: false,
        reclaim,
        for_execution: kind == Delegation::Read,
    };
    let opened = vfs.open(ctx, request).await?;
    Ok((Some(opened.open), opened.attr.change))
}

/// Ends the open behind a delegation, if it has one.
pub(crate) async fn close(shared: &Arc<Shared>, client: &Client, open: Option<OpenId>) {
    let Some(open) = open else { return };
    let ctx = Ctx { client: client.vfs, ..Ctx::new(Cred::root()) };
    if let Err(error) = shared.vfs.close(&ctx, Close { open }).await {
        tracing::warn!(%error, "the open of a delegation could not be closed");
    }
}

/// Answers what is asked about a delegation.
pub(crate) async fn answer(shared: Arc<Shared>, question: AskHolder) -> bool {
    match question.what {
        HolderQuestion::GiveBack => {
            env::spawn(ask_back(shared, question));
            false
        }
        HolderQuestion::IsUnchanged => is_unchanged(&shared, &question).await.unwrap_or(false),
        HolderQuestion::Lost => {
            let Some(client) = shared.clients.by_vfs_id(question.client) else { return false };
            let open = client.state().table.revoke(question.id);
            client.state().table.remove_guard(question.file, question.id);
            // If it is being granted right now, the client gets it after all.
            env::spawn(ask_back(shared.clone(), question));
            // Nothing comes through it any more; who asks does not wait for its end.
            env::spawn(async move {
                shared.trim_layout(&client, question.file).await;
                close(&shared, &client, open).await;
            });
            false
        }
    }
}

/// A client could not write through `stateid`. If that is of a delegation, it is asked back: as long as the client has it, it
/// takes the size that it wanted to write for the true one.
pub(crate) fn refused(c: &Compound<'_>, stateid: Stateid) {
    let (Ok(client), Ok(stateid)) = (c.client(), c.stateid(stateid)) else { return };
    let held = client.state().table.delegation_of(&stateid).map(|(file, held)| (file, held.id));
    let Ok((file, id)) = held else { return };
    let question = AskHolder { client: client.vfs, file, id, what: HolderQuestion::GiveBack };
    env::spawn(ask_back(c.shared.clone(), question));
}

/// Has the client asked until it has heard it, or there is nothing to give back any more.
async fn ask_back(shared: Arc<Shared>, question: AskHolder) {
    // After its lease it loses it to whoever wants it then, also unasked.
    let until = awake::now() + shared.config.lease;
    while awake::now() < until {
        let Some(client) = shared.clients.by_vfs_id(question.client) else { return };
        // A recall can overtake the grant.
        let is_granting = Arc::strong_count(&client.state().grants) > 1;
        let found = client.state().table.delegation(question.id);
        let is_guard = client.state().table.guard_of(question.file) == Some(question.id);
        if found.is_none() && !is_guard {
            if !is_granting {
                return;
            }
            tokio::time::sleep(AGAIN / 10).await;
            continue;
        }
        if client.state().lapsed(awake::now(), shared.config.lease) {
            shared.evict(&client).await;
            return;
        }
        let Some((stateid, held)) = found else { return shared.release_guard(&client, question.file) };
        let object = Opaque(held.handle);
        let recall = CbArgs::Recall(CbRecallArgs { stateid, truncate: false, object });
        let asked = match shared.clients.back_channel(&client) {
            Some(session) => session.back.call(recall).await,
            None => Err(CallError::Down),
        };
        match asked {
            Ok(_) => return,
            Err(why) => tracing::debug!(client = client.id, ?why, "cannot recall a delegation yet"),
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// Whether a client that may have written has nothing that is not known here; `None` when it does not say.
async fn is_unchanged(shared: &Arc<Shared>, question: &AskHolder) -> Option<bool> {
    let client = shared.clients.by_vfs_id(question.client)?;
    let (_, held) = client.state().table.delegation(question.id)?;
    let session = shared.clients.back_channel(&client)?;
    let request = Bitmap::of(&[attr::CHANGE, attr::SIZE]);
    let ask = CbArgs::Getattr(CbGetattrArgs { object: Opaque(held.handle), request });
    let Ok(CbReply::Getattr(fattr)) = session.back.call(ask).await else { return None };
    // Anything but what it was given at first says that it has written (RFC 8881 section 10.4.3).
    let change = fattr.mask.contains(attr::CHANGE).then(|| Decoder::new(fattr.values).u64().ok())??;
    Some(change == held.change)
}
