//! A registry on the sandbox's loopback address. Its one image is the sandbox's, with another layer that arrives slowly.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    thread,
    time::Duration,
};

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::sandbox::Result;

const ADDRESS: &str = "127.0.0.1:5000";
const TAG: &str = "2";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
const ADDED_BYTES: u64 = 4 << 20;
const CHUNK_BYTES: usize = 16 << 10;
/// The first byte of a TLS handshake. Clients try HTTPS first.
const TLS_HANDSHAKE: u8 = 0x16;

#[derive(Clone)]
struct Blob {
    media_type: &'static str,
    content: Vec<u8>,
    digest: String,
    download_time: Duration,
}

impl Blob {
    fn new(media_type: &'static str, content: Vec<u8>) -> Self {
        let hex: Vec<String> = Sha256::digest(&content).iter().map(|byte| format!("{byte:02x}")).collect();
        Self { media_type, content, digest: format!("sha256:{}", hex.concat()), download_time: Duration::ZERO }
    }

    fn descriptor(&self) -> Value {
        json!({"mediaType": self.media_type, "digest": self.digest, "size": self.content.len()})
    }
}

/// Returns the image's name. The registry ends with this process.
pub(super) fn start(download_time: Duration) -> Result<String> {
    let (blobs, listener) = (image(download_time)?, TcpListener::bind(ADDRESS)?);
    thread::spawn(move || {
        thread::scope(|scope| {
            for client in listener.incoming().flatten() {
                scope.spawn(|| serve(client, &blobs).inspect_err(|error| eprintln!("bench: the registry: {error}")));
            }
        });
    });
    Ok(format!("{ADDRESS}/web:{TAG}"))
}

/// By the last segment of their URLs.
fn image(download_time: Duration) -> Result<BTreeMap<String, Blob>> {
    let index: Value = serde_json::from_slice(&archived(&json!("manifest.json"))?)?;
    let layers = [
        Blob::new(LAYER, archived(&index[0]["Layers"][0])?),
        Blob { download_time, ..Blob::new(LAYER, added_layer()?) },
    ];
    let mut config: Value = serde_json::from_slice(&archived(&index[0]["Config"])?)?;
    config["rootfs"]["diff_ids"] = json!(layers.each_ref().map(|layer| &layer.digest));
    config["history"] = json!([]);
    let config = Blob::new(CONFIG, config.to_string().into());
    let manifest = json!({
        "schemaVersion": 2, "mediaType": MANIFEST, "config": config.descriptor(),
        "layers": layers.each_ref().map(Blob::descriptor),
    });
    let manifest = Blob::new(MANIFEST, manifest.to_string().into());
    let by_digest = layers.into_iter().chain([config, manifest.clone()]).map(|blob| (blob.digest.clone(), blob));
    Ok(by_digest.chain([(TAG.to_owned(), manifest)]).collect())
}

/// A file of the sandbox's image archive.
fn archived(name: &Value) -> Result<Vec<u8>> {
    for entry in tar::Archive::new(File::open("image.tar")?).entries()? {
        let (mut entry, mut content) = (entry?, Vec::new());
        if entry.path()?.ends_with(name.as_str().ok_or("the archive's manifest is incomplete")?) {
            entry.read_to_end(&mut content)?;
            return Ok(content);
        }
    }
    Err(format!("image.tar has no file {name}").into())
}

fn added_layer() -> io::Result<Vec<u8>> {
    let (mut layer, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_size(ADDED_BYTES);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    layer.append_data(&mut header, "added", io::repeat(1).take(ADDED_BYTES))?;
    layer.into_inner()
}

fn serve(mut client: TcpStream, blobs: &BTreeMap<String, Blob>) -> io::Result<()> {
    let empty = |status| format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    let mut reader = BufReader::new(&client);
    if reader.fill_buf()?.starts_with(&[TLS_HANDSHAKE]) {
        return client.write_all(empty("400 Bad Request").as_bytes());
    }
    let head: String = reader.lines().map_while(io::Result::ok).take_while(|line| !line.is_empty()).collect();
    let path = head.split([' ', '?']).nth(1).unwrap_or_default();
    let Some(Blob { media_type, content, digest, download_time }) =
        path.rsplit('/').next().and_then(|name| blobs.get(name))
    else {
        return client.write_all(empty(if path == "/v2/" { "200 OK" } else { "404 Not Found" }).as_bytes());
    };
    write!(
        client,
        "HTTP/1.1 200 OK\r\nContent-Type: {media_type}\r\nContent-Length: {}\r\nDocker-Content-Digest: {digest}\r\n\
         Connection: close\r\n\r\n",
        content.len()
    )?;
    if head.starts_with("GET") {
        for chunk in content.chunks(CHUNK_BYTES) {
            thread::sleep(download_time.mul_f64(chunk.len() as f64 / content.len() as f64));
            client.write_all(chunk)?;
        }
    }
    Ok(())
}
