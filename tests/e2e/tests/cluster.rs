//! Clusters of real daemons: forming and administering them, losing nodes and drives, and serving from every node.

mod console;
mod demo;
mod drives;
mod fixture;
mod forming;
mod grants;
mod growth;
mod keys;
mod main_job;
mod nodes;
mod remote_mounts;
mod settings;
mod writer;
