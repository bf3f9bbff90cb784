//! The program as `mount.plexus`: mount(8) calls it for `mount -t plexus FS DIR` and for lines in fstab(5).

use crate::arguments::{HelperArguments, data_folder};
use crate::mount::Request;
use crate::mount_options::Options;
use std::ffi::OsString;
use std::path::Path;

/// Whether the program was called as a helper of mount(8).
pub(crate) fn is_helper(program: &OsString) -> bool {
    let name = Path::new(program).file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| matches!(name, "mount.plexus" | "mount.fuse.plexus"))
}

/// What to mount; `None` when mount(8) only wants to see whether all would be well.
pub(crate) fn request(helper: HelperArguments) -> Result<Option<Request>, String> {
    let options = Options::parse(&helper.options.join(","), helper.sloppy)?;
    options.warn();
    let filesystem = helper.source.strip_prefix("plexus:").unwrap_or(&helper.source).to_owned();
    let (data, log) = (data_folder(options.data.clone()), options.log.clone());
    Ok((!helper.fake).then_some(Request { data, filesystem, folder: helper.folder, options, log }))
}
