//! A CSI driver and its registrar for the end-to-end tests, to run in a pod. Volumes are
//! directories below `/disks`; a raw one is a device full of zeros. It prints each call with the
//! texts in it, and refuses calls that come out of order. While a file `/disks/METHOD` exists, that
//! method does nothing and returns the gRPC code in the file. A node can attach as many volumes as
//! `/disks/limit` says, up to 127.

mod plugin_protocol;

use std::fs;
use std::path::Path;

use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::mount::{MsFlags, mount, umount};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use plugin_protocol::{Result, field, put, response};
use tokio::net::UnixListener;

const ENDPOINT: &str = "/var/lib/kubelet/plugins/disks.sock";
const REGISTRATION: &str = "/var/lib/kubelet/plugins_registry/disks.keelson.test-reg.sock";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let (driver, registrar) = (
        UnixListener::bind(ENDPOINT)?,
        UnixListener::bind(REGISTRATION)?,
    );
    let mut stop = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    loop {
        let (stream, _) = tokio::select! {
            accepted = driver.accept() => accepted?,
            accepted = registrar.accept() => accepted?,
            _ = stop.recv() => return Ok(fs::remove_file(REGISTRATION).and(fs::remove_file(ENDPOINT))?),
        };
        let service = hyper::service::service_fn(serve);
        tokio::spawn(
            http2::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(stream), service),
        );
    }
}

async fn serve(request: Request<Incoming>) -> Result<Response<tonic::body::Body>> {
    let method = request
        .uri()
        .path()
        .rsplit('/')
        .next()
        .unwrap_or_default()
        .to_owned();
    let body = request.into_body().collect().await?.to_bytes();
    let texts: String = body
        .iter()
        .map(|byte| {
            if byte.is_ascii_graphic() {
                char::from(*byte)
            } else {
                ' '
            }
        })
        .collect();
    println!("{method} {texts}");
    match fs::read(format!("/disks/{method}")).map(|code| tonic::Code::from_bytes(&code)) {
        Ok(tonic::Code::Ok) => return response(&[]),
        Ok(code) => return Ok(tonic::Status::new(code, "nothing was done").into_http()),
        Err(_) => {}
    }
    let reply = match respond(&method, &body[5..]) {
        Ok(reply) => reply,
        Err(error) => {
            println!("refused: {error}");
            return Ok(tonic::Status::failed_precondition(error.to_string()).into_http());
        }
    };
    response(&reply)
}

fn respond(method: &str, request: &[u8]) -> Result<Vec<u8>> {
    let text =
        |number| String::from_utf8_lossy(field(request, number).unwrap_or_default()).into_owned();
    let disk = format!("/disks/{}", text(1));
    let node = std::env::var("NODE")?;
    match method {
        "GetInfo" => {
            return Ok([
                put(1, "CSIPlugin"),
                put(2, "disks.keelson.test"),
                put(3, ENDPOINT),
                put(4, "1.0.0"),
            ]
            .concat());
        }
        "NodeGetInfo" => {
            let segment = [put(1, "disks.keelson.test/rack"), put(2, "left")].concat();
            let limit = fs::read_to_string("/disks/limit")
                .unwrap_or_default()
                .parse()
                .unwrap_or(0);
            return Ok([
                put(1, format!("id-of-{node}")),
                vec![16, limit],
                put(3, put(1, segment)),
            ]
            .concat());
        }
        // It stages and expands.
        "NodeGetCapabilities" => {
            return Ok([1, 3].map(|ability| put(1, put(1, [8, ability]))).concat());
        }
        "NodeStageVolume" => bind(&disk, &text(3))?,
        "NodePublishVolume" if text(3).is_empty() => bind(&disk, &text(4))?,
        "NodePublishVolume" if !is_mounted(&text(3))? => {
            return Err("the volume is not staged".into());
        }
        "NodePublishVolume"
            if field(request, 5)
                .and_then(|capability| field(capability, 1))
                .is_none() =>
        {
            bind(&disk, &text(4))?
        }
        "NodePublishVolume" if !Path::new(&text(4)).exists() => {
            mknod(
                text(4).as_str(),
                SFlag::S_IFCHR,
                Mode::from_bits_truncate(0o666),
                makedev(1, 5),
            )?;
        }
        "NodeUnpublishVolume" | "NodeUnstageVolume" if is_mounted(&text(2))? => {
            umount(text(2).as_str())?
        }
        "NodeUnpublishVolume" => drop(fs::remove_file(text(2))),
        "NodeExpandVolume" if !is_mounted(&text(2))? => {
            return Err("the volume is not published".into());
        }
        _ => {}
    }
    Ok(Vec::new())
}

fn is_mounted(path: &str) -> Result<bool> {
    Ok(fs::read_to_string("/proc/self/mounts")?.contains(&format!(" {path} ")))
}

fn bind(source: &str, target: &str) -> Result<()> {
    if !is_mounted(target)? {
        fs::create_dir_all(source).and(fs::create_dir_all(target))?;
        mount(
            Some(source),
            target,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )?;
    }
    Ok(())
}
