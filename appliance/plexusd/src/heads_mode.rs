//! One run of `plexusd heads`: the protocol servers of a node that runs in another process.

use crate::args::Options;
use crate::daemon::Ending;
use crate::signals::Signals;
use config::{Config, ConfigError};
use heads::separate::Process;
use std::error::Error;
use std::path::Path;

fn invalid(problem: &str) -> ConfigError {
    ConfigError { place: "configuration".to_owned(), problem: problem.to_owned() }
}

/// The socket between the node and its heads process, if it is to have one.
pub(crate) fn socket(config: &Config) -> Result<Option<&Path>, ConfigError> {
    if config.heads_socket.is_some() && !config.cluster_roles.frontend {
        return Err(invalid("heads.socket needs the role frontend in cluster.roles"));
    }
    Ok(config.heads_socket.as_deref())
}

/// Runs until a signal stops it, or until the node stops or is lost.
pub(crate) async fn run(config: &Config, options: &Options) -> Result<Ending, Box<dyn Error>> {
    let socket = socket(config)?.ok_or_else(|| invalid("`plexusd heads` needs the option heads.socket"))?;
    if control::node_directory::NodeDirectory::is_at(&config.data) {
        return Err(invalid("`plexusd heads` needs a directory other than the node's; give it --data").into());
    }
    control::permissions::create_data_directory(&config.data)
        .map_err(|error| format!("{}: {error}", config.data.display()))?;
    crate::load_steady_time(&config.data)?;
    env::spawn(env::steady::keep());
    let mut signals = Signals::register()?;
    telemetry::record_metrics();
    let given = config::given_options(options.config.as_deref(), &options.overrides());
    let started = tokio::select! {
        started = Process::start(socket, config.clone(), given, management::heads_metrics::read) => started?,
        () = signals.stop.recv() => return Ok(Ending::Exit),
    };
    let Some(mut process) = started else { return Ok(Ending::Restart) };
    println!("plexus heads are ready");
    let heads = process.heads.clone();
    let ending = loop {
        tokio::select! {
            ended = process.ended() => break ended.map(|()| Ending::Restart)?,
            () = signals.stop.recv() => break Ending::Exit,
            _ = signals.hangup.recv() => heads.reload(options.config.as_deref(), options.overrides()).await,
        }
    };
    println!("plexus heads are stopping");
    process.stop().await;
    // The next run would not know of a signal that has come during the drain.
    let is_stopped = tokio::time::timeout(std::time::Duration::ZERO, signals.stop.recv()).await.is_ok();
    Ok(if is_stopped { Ending::Exit } else { ending })
}
