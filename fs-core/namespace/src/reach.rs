//! Bounds what a command may have changed, for a salvage that cannot repeat the command exactly.

use crate::command::{Action, Command, Create, NodeSpec};
use map::Reach;

/// See [`map::Machine::reach`]. Usage counters and the references to shared pieces may change in other slots too. They
/// decide no name and no inode number, and a repair counts them again.
pub(crate) fn of(command: &Command) -> Option<Reach> {
    let (other, has_fixed_target) = match &command.action {
        Action::Commit { .. }
        | Action::Space { .. }
        | Action::SetAttr { .. }
        | Action::SetXattr { .. }
        | Action::SetSystem { .. }
        | Action::Touch { .. }
        | Action::NoteRead { .. }
        | Action::NoteListed { .. }
        // A later write needs these. It names its stripes itself, so a grant only raises a bound.
        | Action::Drain { .. }
        | Action::GrantStripes { .. }
        | Action::Bury { .. } => (None, true),
        Action::Create(Create { node: NodeSpec::DirectoryIn(slot), .. }) => (Some(*slot), false),
        Action::Create(create) if !create.node.is_directory() => (None, false),
        Action::Link { ino, .. } | Action::Remove { seen: ino, .. } => (Some(ino.slot()), false),
        Action::DropOrphan { .. }
        | Action::ForgetStripes { .. }
        | Action::Unbury { .. }
        | Action::ForgetReplays { .. }
        | Action::NoteScrub { .. }
        | Action::KeepClient { .. }
        | Action::DisownClients { .. }
        | Action::EndClients { .. }
        | Action::DropClients { .. }
        | Action::PutClients { .. }
        | Action::EndClientsIn { .. }
        | Action::DropClientsIn { .. } => (None, false),
        Action::SetSizes { sizes } => {
            let slots = sizes.iter().map(|(dir, _)| dir.slot()).collect();
            return Some(Reach { slots, has_fixed_target: false });
        }
        _ => return None,
    };
    Some(Reach { slots: other.into_iter().chain([command.home()]).collect(), has_fixed_target })
}
