//! The three operations of KMIP 1.2 that a master key needs: Create, Activate and Get. Every server has them, whereas
//! Encrypt and Decrypt are optional. Section numbers are those of the OASIS specification.

#[cfg(feature = "fuzz")]
pub mod fuzz;

use crate::KeyServer;
use crate::server::quoted;
use crypto::Key;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The last byte of the tags, which all begin with 0x4200 (9.1.3.1).
mod tag {
    pub(super) const ATTRIBUTE: u8 = 0x08;
    pub(super) const ATTRIBUTE_NAME: u8 = 0x0a;
    pub(super) const ATTRIBUTE_VALUE: u8 = 0x0b;
    pub(super) const BATCH_COUNT: u8 = 0x0d;
    pub(super) const BATCH_ITEM: u8 = 0x0f;
    pub(super) const KEY_BLOCK: u8 = 0x40;
    pub(super) const KEY_MATERIAL: u8 = 0x43;
    pub(super) const KEY_VALUE: u8 = 0x45;
    pub(super) const OBJECT_TYPE: u8 = 0x57;
    pub(super) const OPERATION: u8 = 0x5c;
    pub(super) const PROTOCOL_VERSION: u8 = 0x69;
    pub(super) const VERSION_MAJOR: u8 = 0x6a;
    pub(super) const VERSION_MINOR: u8 = 0x6b;
    pub(super) const REQUEST_HEADER: u8 = 0x77;
    pub(super) const REQUEST_MESSAGE: u8 = 0x78;
    pub(super) const REQUEST_PAYLOAD: u8 = 0x79;
    pub(super) const RESPONSE_PAYLOAD: u8 = 0x7c;
    pub(super) const RESULT_MESSAGE: u8 = 0x7d;
    pub(super) const RESULT_STATUS: u8 = 0x7f;
    pub(super) const SYMMETRIC_KEY: u8 = 0x8f;
    pub(super) const TEMPLATE_ATTRIBUTE: u8 = 0x91;
    pub(super) const UNIQUE_IDENTIFIER: u8 = 0x94;
}

/// Item types (9.1.1.2).
const STRUCTURE: u8 = 1;
const INTEGER: u8 = 2;
const ENUMERATION: u8 = 5;
const TEXT: u8 = 7;
/// Operations (9.1.3.2.27).
const CREATE: u32 = 0x01;
const GET: u32 = 0x0a;
const ACTIVATE: u32 = 0x12;
const OBJECT_SYMMETRIC_KEY: u32 = 2;
const ALGORITHM_AES: u32 = 3;
const USAGE_ENCRYPT_DECRYPT: u32 = 0x0c;
const HEADER_BYTES: usize = 8;
const REPLY_BYTES_MAX: u32 = 1 << 20;

fn item(tag: u8, kind: u8, value: &[u8]) -> Vec<u8> {
    let mut item = [&[0x42, 0, tag, kind][..], &(value.len() as u32).to_be_bytes(), value].concat();
    item.resize(item.len().next_multiple_of(8), 0);
    item
}

fn structure(tag: u8, items: &[Vec<u8>]) -> Vec<u8> {
    item(tag, STRUCTURE, &items.concat())
}

fn number(tag: u8, kind: u8, value: u32) -> Vec<u8> {
    item(tag, kind, &value.to_be_bytes())
}

/// The value at the end of a path of tags through nested structures.
fn find<'a>(items: &'a [u8], path: &[u8]) -> Option<&'a [u8]> {
    path.iter().try_fold(items, |mut items, tag| {
        loop {
            let (&[a, b, c, _, length @ ..], rest) = items.split_first_chunk::<HEADER_BYTES>()?;
            let value = rest.get(..u32::from_be_bytes(length) as usize)?;
            if [a, b, c] == [0x42, 0, *tag] {
                return Some(value);
            }
            items = rest.get(value.len().next_multiple_of(8)..)?;
        }
    })
}

/// The items of the payload in the items of a response message.
fn payload_of(reply: &[u8]) -> Result<Vec<u8>, String> {
    let field = |tag| find(reply, &[tag::BATCH_ITEM, tag]);
    if field(tag::RESULT_STATUS).ok_or("its reply is not KMIP")? != [0; 4] {
        let reason = String::from_utf8_lossy(field(tag::RESULT_MESSAGE).unwrap_or_default());
        return Err(format!("refused: {}", quoted(&reason)));
    }
    Ok(field(tag::RESPONSE_PAYLOAD).unwrap_or_default().to_vec())
}

fn identifier_in(payload: &[u8]) -> Option<&str> {
    str::from_utf8(find(payload, &[tag::UNIQUE_IDENTIFIER])?).ok()
}

fn key_in(payload: &[u8]) -> Option<Key> {
    Key::from_bytes(find(payload, &[tag::SYMMETRIC_KEY, tag::KEY_BLOCK, tag::KEY_VALUE, tag::KEY_MATERIAL])?)
}

pub(crate) struct Client<'a> {
    pub(crate) server: &'a KeyServer,
    pub(crate) certificate: &'a str,
    pub(crate) private_key: &'a str,
}

impl Client<'_> {
    /// The master key's identifier, a NUL, and the key wrapped as the key file does it.
    pub(crate) async fn wrap(&self, key: &Key) -> Result<Vec<u8>, String> {
        let identifier = self.server.key_name.as_bytes();
        Ok([identifier, &[0], &crate::wrap(&self.get(identifier).await?, key)].concat())
    }

    pub(crate) async fn unwrap(&self, wrapped: &[u8]) -> Result<Option<Key>, String> {
        let Some(end) = wrapped.iter().position(|byte| *byte == 0) else { return Ok(None) };
        Ok(crate::unwrap(&[self.get(&wrapped[..end]).await?], &wrapped[end + 1..]))
    }

    /// Creates and activates an AES-256 key, and returns its identifier.
    pub(crate) async fn create(&self) -> Result<String, String> {
        let attribute = |name: &str, kind, value| {
            let name = item(tag::ATTRIBUTE_NAME, TEXT, name.as_bytes());
            structure(tag::ATTRIBUTE, &[name, number(tag::ATTRIBUTE_VALUE, kind, value)])
        };
        let attributes = [
            attribute("Cryptographic Algorithm", ENUMERATION, ALGORITHM_AES),
            attribute("Cryptographic Length", INTEGER, 256),
            attribute("Cryptographic Usage Mask", INTEGER, USAGE_ENCRYPT_DECRYPT),
        ];
        let kind = number(tag::OBJECT_TYPE, ENUMERATION, OBJECT_SYMMETRIC_KEY);
        let reply = self.call(CREATE, &[kind, structure(tag::TEMPLATE_ATTRIBUTE, &attributes)]).await?;
        let identifier = identifier_in(&reply).ok_or("its reply names no key")?;
        self.call(ACTIVATE, &[item(tag::UNIQUE_IDENTIFIER, TEXT, identifier.as_bytes())]).await?;
        Ok(identifier.to_owned())
    }

    async fn get(&self, identifier: &[u8]) -> Result<Key, String> {
        let reply = self.call(GET, &[item(tag::UNIQUE_IDENTIFIER, TEXT, identifier)]).await?;
        Ok(key_in(&reply).ok_or("its key is no raw symmetric key of 256 bits")?)
    }

    /// Returns the items of the response payload.
    async fn call(&self, operation: u32, payload: &[Vec<u8>]) -> Result<Vec<u8>, String> {
        let version = [number(tag::VERSION_MAJOR, INTEGER, 1), number(tag::VERSION_MINOR, INTEGER, 2)];
        let header = [structure(tag::PROTOCOL_VERSION, &version), number(tag::BATCH_COUNT, INTEGER, 1)];
        let batch =
            [number(tag::OPERATION, ENUMERATION, operation), structure(tag::REQUEST_PAYLOAD, payload)];
        let parts = [structure(tag::REQUEST_HEADER, &header), structure(tag::BATCH_ITEM, &batch)];
        let connector = TlsConnector::from(Arc::new(self.tls()?));
        let reply = self.exchange(connector, &structure(tag::REQUEST_MESSAGE, &parts)).await;
        payload_of(&reply.map_err(|error| error.to_string())?)
    }

    async fn exchange(&self, connector: TlsConnector, request: &[u8]) -> std::io::Result<Vec<u8>> {
        let host =
            self.server.address.rsplit_once(':').map(|(host, _)| host.trim_matches(['[', ']']).to_owned());
        let name = host.and_then(|host| ServerName::try_from(host).ok());
        let name = name.ok_or_else(|| std::io::Error::other("the address must be HOST:PORT"))?;
        let mut stream = connector.connect(name, TcpStream::connect(&self.server.address).await?).await?;
        stream.write_all(request).await?;
        stream.flush().await?;
        let (_tag_and_type, length) = (stream.read_u32().await?, stream.read_u32().await?);
        if length > REPLY_BYTES_MAX {
            return Err(std::io::Error::other("its reply is not KMIP"));
        }
        let mut reply = vec![0; length as usize];
        stream.read_exact(&mut reply).await?;
        drop(stream.shutdown().await);
        Ok(reply)
    }

    fn tls(&self) -> Result<ClientConfig, String> {
        let certificates =
            |pem: &str| CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect::<Vec<_>>();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(self.server.authorities.as_deref().unwrap_or_default()));
        if roots.is_empty() {
            return Err("KMIP needs the certificate of the server's authority, in PEM".to_owned());
        }
        let key = PrivateKeyDer::from_pem_slice(self.private_key.as_bytes());
        let key = key.map_err(|_| "the client's private key is not in PEM")?;
        ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|it| {
                it.with_root_certificates(roots).with_client_auth_cert(certificates(self.certificate), key)
            })
            .map_err(|error| format!("the client's certificate: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_padded_and_a_truncated_reply_has_none() {
        let inner = [item(1, TEXT, b"Hello World"), number(2, INTEGER, 8)];
        assert_eq!(inner[0], b"\x42\0\x01\x07\0\0\0\x0bHello World\0\0\0\0\0");
        let outer = structure(3, &inner);
        assert_eq!(find(&outer, &[3, 2]), Some(&[0, 0, 0, 8][..]));
        assert!((0..outer.len()).all(|end| find(&outer[..end], &[3, 2]).is_none()));
    }
}
