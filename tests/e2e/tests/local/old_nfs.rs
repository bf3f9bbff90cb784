//! NFSv3 with its side protocols, and NFSv4.0, on the real daemon; and audit records, which use these clients.
//!
//! These protocols use port 111 on both ends, so each test runs in network and mount namespaces of its own.

mod audit;
mod client;
mod kernel;
mod locks;
mod rules;
mod site;
mod tools;
