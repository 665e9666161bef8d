//! Against a server of our own on the loopback link.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use hickory_proto::rr::RecordType;
use simple_dns::rdata::{A, RData, SOA};
use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::oneshot;

use super::super::response::MAX_PACKET;
use super::super::tests::{data, packet};
use super::*;

const LOOPBACK: &str = "127.0.53.1:0";

fn asking(servers: &[SocketAddr]) -> Arc<Others> {
    let servers = servers
        .iter()
        .map(SocketAddr::to_string)
        .collect::<Vec<_>>()
        .join(",");
    let stub = format!("example={servers}").parse().expect("right");
    // There is no such file, so nobody is asked for other names.
    Arc::new(Others::new(
        Servers::new(PathBuf::from("/nonexistent"), vec![], vec![stub]),
        Handle::current(),
    ))
}

/// What a client gets.
struct Got {
    code: RCODE,
    /// Each with the time for which it holds.
    answers: Vec<(String, u32)>,
    authorities: usize,
    is_cut: bool,
}

async fn ask(others: &Arc<Others>, client: u8, name: &str) -> Got {
    ask_at(others, None, client, name).await
}

async fn ask_at(others: &Arc<Others>, server: Option<SocketAddr>, client: u8, name: &str) -> Got {
    let request = Request::read(&packet(name, RecordType::A, None)).expect("a question");
    let (sender, receiver) = oneshot::channel();
    let asked = request.clone();
    let reply = move |response: &Response, age: Duration| {
        let mut out = Vec::new();
        response
            .write(&asked, MAX_PACKET, age.as_secs() as u32, 0, &mut out)
            .expect("written");
        let packet = Packet::parse(&out).expect("readable");
        let _ = sender.send(Got {
            code: packet.rcode(),
            answers: packet
                .answers
                .iter()
                .map(|record| (data(record), record.ttl))
                .collect(),
            authorities: packet.name_servers.len(),
            is_cut: packet.has_flags(PacketFlag::TRUNCATION),
        });
    };
    others.ask(
        &request,
        server.map(|server| Upstreams::new([server].into())),
        IpAddr::from([127, 0, 0, client]),
        Box::new(reply),
    );
    receiver.await.expect("everybody is answered")
}

fn address(name: Name<'_>, last: u8, ttl: u32) -> ResourceRecord<'_> {
    let data = A::from(std::net::Ipv4Addr::new(192, 0, 2, last));
    ResourceRecord::new(name, CLASS::IN, ttl, RData::A(data))
}

/// The response to a packet, as `complete` completes it.
fn respond(packet: &[u8], complete: fn(&mut Packet<'_>)) -> Vec<u8> {
    let mut response = Packet::parse(packet)
        .expect("a readable query")
        .into_reply();
    complete(&mut response);
    response.build_bytes_vec_compressed().expect("a packet")
}

/// Counts queries, and responds to them as `complete` says.
async fn serve(complete: fn(&mut Packet<'_>)) -> (SocketAddr, Arc<AtomicUsize>) {
    let socket = UdpSocket::bind(LOOPBACK).await.expect("bound");
    let server = socket.local_addr().expect("an address");
    let count = Arc::new(AtomicUsize::new(0));
    let counted = count.clone();
    tokio::spawn(async move {
        let mut packet = [0; 1500];
        loop {
            let (length, client) = socket.recv_from(&mut packet).await.expect("received");
            counted.fetch_add(1, Ordering::Relaxed);
            socket
                .send_to(&respond(&packet[..length], complete), client)
                .await
                .expect("sent");
        }
    });
    (server, count)
}

#[tokio::test]
async fn equal_queries_get_one_response_that_is_kept() {
    let (server, count) = serve(|response| {
        response
            .answers
            .push(address(response.questions[0].qname.clone(), 1, 3600));
    })
    .await;
    let others = asking(&[server]);
    let (one, two) = tokio::join!(
        ask(&others, 2, "www.example."),
        ask(&others, 3, "WWW.example.")
    );
    let three = ask(&others, 4, "www.example.").await;
    for response in [&one, &two, &three] {
        assert_eq!(response.answers, [("192.0.2.1".to_owned(), 30)]);
    }
    assert_eq!(count.load(Ordering::Relaxed), 1);
    assert_eq!(
        ask(&others, 2, "www.elsewhere.").await.code,
        RCODE::ServerFailure
    );
}

#[tokio::test]
async fn a_no_is_kept_as_long_as_its_domain_says() {
    let (server, count) = serve(|response| {
        *response.rcode_mut() = RCODE::NameError;
        let minimum = if response.questions[0].qname.to_string() == "short.example" {
            0
        } else {
            20
        };
        let name = Name::new("example").expect("a name");
        let (mname, rname) = (name.clone(), name.clone());
        let soa = SOA {
            mname,
            rname,
            serial: 1,
            refresh: 1,
            retry: 1,
            expire: 1,
            minimum,
        };
        response
            .name_servers
            .push(ResourceRecord::new(name, CLASS::IN, 3600, RData::SOA(soa)));
    })
    .await;
    let others = asking(&[server]);
    for (name, queries) in [("long.example.", 1), ("short.example.", 3)] {
        for _ in 0..2 {
            let response = ask(&others, 2, name).await;
            assert_eq!((response.code, response.authorities), (RCODE::NameError, 1));
        }
        assert_eq!(count.load(Ordering::Relaxed), queries, "{name}");
    }
}

#[tokio::test]
async fn a_dead_server_is_passed_over() {
    // It has an address of its own, since the kernel may give its port to one of the others.
    let dead = UdpSocket::bind("127.0.53.2:0")
        .await
        .and_then(|socket| socket.local_addr())
        .expect("an address");
    let (refusing, refused) = serve(|response| *response.rcode_mut() = RCODE::Refused).await;
    let (good, _) = serve(|response| {
        response
            .answers
            .push(address(response.questions[0].qname.clone(), 1, 0));
    })
    .await;
    let others = asking(&[dead, refusing, good]);
    for _ in 0..2 {
        assert_eq!(ask(&others, 2, "www.example.").await.answers.len(), 1);
    }
    assert_eq!(
        refused.load(Ordering::Relaxed),
        1,
        "the one that answered is asked first"
    );
    let response = ask(&asking(&[refusing]), 2, "www.example.").await;
    assert_eq!(response.code, RCODE::Refused);
}

#[tokio::test]
async fn what_does_not_fit_into_a_datagram_is_asked_again_over_tcp() {
    let (server, _) = serve(|response| response.set_flags(PacketFlag::TRUNCATION)).await;
    let listener = TcpListener::bind(server).await.expect("the same port");
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("accepted");
        let mut packet = vec![0; stream.read_u16().await.expect("a length").into()];
        stream.read_exact(&mut packet).await.expect("a packet");
        let packet = respond(&packet, |response| {
            let name = response.questions[0].qname.clone();
            response
                .answers
                .extend((0..100).map(|last| address(name.clone(), last, 60)));
        });
        stream.write_u16(packet.len() as u16).await.expect("sent");
        stream.write_all(&packet).await.expect("sent");
    });
    let response = ask(&asking(&[server]), 2, "many.example.").await;
    assert_eq!((response.answers.len(), response.is_cut), (100, false));
}

#[tokio::test]
async fn a_response_of_one_server_is_not_taken_for_that_of_another() {
    let (first, _) = serve(|it| {
        it.answers
            .push(address(it.questions[0].qname.clone(), 1, 30))
    })
    .await;
    let (second, _) = serve(|it| {
        it.answers
            .push(address(it.questions[0].qname.clone(), 2, 30))
    })
    .await;
    let others = asking(&[first]);
    assert_eq!(
        ask_at(&others, Some(first), 1, "a.test").await.answers[0].0,
        "192.0.2.1"
    );
    assert_eq!(
        ask_at(&others, Some(second), 1, "a.test").await.answers[0].0,
        "192.0.2.2"
    );
    assert_eq!(ask(&others, 1, "a.test").await.code, RCODE::ServerFailure);
}

#[tokio::test]
async fn a_query_that_an_upstream_server_sends_back_is_not_forwarded_again() {
    let socket = UdpSocket::bind(LOOPBACK).await.expect("bound");
    let server = socket.local_addr().expect("an address");
    let others = asking(&[server]);
    let send_back = async {
        socket.recv_from(&mut [0; 512]).await.expect("received");
        ask_at(&others, Some(server), 2, "a.test").await
    };
    let (first, second) = tokio::join!(ask_at(&others, Some(server), 1, "a.test"), send_back);
    assert_eq!([first.code, second.code], [RCODE::ServerFailure; 2]);
    assert_eq!(
        std::iter::from_fn(|| socket.try_recv_from(&mut [0; 512]).ok()).count(),
        1,
        "only the retry"
    );
}
