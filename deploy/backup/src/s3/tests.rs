//! What a real server (`tests/s3`) does not do on demand: faults, short pages, a metadata service.
//! Each is scripted on loopback.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use clap::Parser;
use keelson_terminal::Result;

use super::*;

const EMPTY: (u16, &str) = (200, "<ListBucketResult/>");

/// Sends the responses in their order. Returns its URL, and the head of each request in lower case.
fn server(responses: &[(u16, &str)]) -> (String, Receiver<String>) {
    let responses: Vec<(u16, String)> = responses
        .iter()
        .map(|(code, body)| (*code, (*body).to_owned()))
        .collect();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for (code, body) in responses {
            let (mut stream, mut head) = (
                BufReader::new(listener.accept().expect("a client").0),
                String::new(),
            );
            while stream.read_line(&mut head).expect("a line") > 2 {}
            let head = head.to_lowercase();
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            std::io::copy(
                &mut (&mut stream).take(length.unwrap_or(0)),
                &mut std::io::sink(),
            )
            .expect("a body");
            let _ = sender.send(head);
            let response = format!(
                "HTTP/1.1 {code} X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            let _ = stream.get_mut().write_all(response.as_bytes());
        }
    });
    (url, requests)
}

/// As the first release has stored it.
fn stored(url: &str) -> Bucket {
    let text = format!(
        r#"{{"endpoint":"{url}","region":"r","key_id":"id","secret":"s","name":"b","prefix":"a b/"}}"#
    );
    serde_json::from_str(&text).expect("readable")
}

/// As a schedule with these flags is read back.
fn by_flags(flags: &str) -> Bucket {
    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        server: Server,
    }
    let server = Command::parse_from(["keelson"].into_iter().chain(flags.split(' '))).server;
    let text =
        serde_json::to_string(&Bucket::new("b", &server, None).expect("a bucket")).expect("JSON");
    serde_json::from_str(&text).expect("readable")
}

fn lines(requests: &Receiver<String>) -> Vec<String> {
    requests
        .try_iter()
        .map(|head| head.split(" http/").next().unwrap_or_default().to_owned())
        .collect()
}

#[tokio::test]
async fn a_listing_goes_through_all_pages_and_past_a_busy_server() -> Result<()> {
    let page = |key: &str, next: &str| {
        let object = format!(
            "<Key>a b/{key}</Key><Size>1</Size><LastModified>2030-01-01T00:00:00Z</LastModified>"
        );
        format!("<ListBucketResult><Contents>{object}</Contents>{next}</ListBucketResult>")
    };
    let first = page(
        "k&amp;1",
        "<NextContinuationToken>t</NextContinuationToken>",
    );
    let (url, requests) = server(&[(200, &first), (503, ""), (200, &page("k2", ""))]);
    assert_eq!(stored(&url).names("k").await?, ["k&1", "k2"]);
    assert!(lines(&requests)[2].contains("continuation-token=t"));
    Ok(())
}

#[tokio::test]
async fn a_busy_service_is_outlasted_and_the_keys_are_not_blamed_for_its_faults() -> Result<()> {
    let slow_down = (503, "<Error><Code>SlowDown</Code></Error>");
    let (url, _requests) = server(&[&[slow_down; 7][..], &[EMPTY, (501, "")]].concat());
    stored(&url).names("").await?;
    let error = stored(&url)
        .names("")
        .await
        .expect_err("a fault")
        .to_string();
    assert!(
        error.contains("501") && !error.contains("the keys"),
        "{error}"
    );
    Ok(())
}

#[tokio::test]
async fn keys_are_those_of_earlier_releases() -> Result<()> {
    let (url, requests) = server(&[(204, "")]);
    stored(&url).remove("ü+~%[1]").await?;
    assert_eq!(lines(&requests), ["delete /b/a%20b/%c3%bc%2b~%25%5b1%5d"]);
    Ok(())
}

#[tokio::test]
async fn a_part_is_sent_again_and_an_upload_that_fails_is_aborted() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    file.as_file().set_len(PART_BYTES + 1).expect("a length");
    let begun =
        "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>";
    let (url, requests) = server(&[
        (200, begun),
        (200, ""),
        (500, ""),
        (403, "<Code>ExpiredToken</Code>"),
        (204, ""),
    ]);
    let error = stored(&url)
        .put("k", file.path())
        .await
        .expect_err("refused")
        .to_string();
    assert!(
        error.contains("403") && error.contains("ExpiredToken"),
        "{error}"
    );
    let second = "put /b/a%20b/k?partnumber=2&uploadid=u";
    assert_eq!(
        lines(&requests)[2..],
        [second, second, "delete /b/a%20b/k?uploadid=u"]
    );
}

#[tokio::test]
async fn a_credentials_file_is_read_each_time_and_its_token_is_signed() -> Result<()> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let write = |token| {
        let text = format!(
            "[x]\naws_access_key_id=id\naws_secret_access_key=s\naws_session_token={token}\n"
        );
        std::fs::write(&file, text).expect("written");
    };
    let (url, requests) = server(&[EMPTY, EMPTY]);
    write("old");
    let mut bucket = by_flags(&format!(
        "--s3-endpoint={url} --s3-profile=x --s3-credentials-file={}",
        file.path().display()
    ));
    write("new");
    bucket.names("").await?;
    let head = requests.recv().expect("a request");
    assert!(
        head.contains("x-amz-security-token: new") && head.contains(";x-amz-security-token,"),
        "{head}"
    );

    // Another server, which lacks the file, uses the keys of the last backup.
    bucket.copy_files();
    drop(file);
    bucket.names("").await?;
    assert!(
        requests
            .recv()
            .expect("a request")
            .contains("x-amz-security-token: new")
    );
    Ok(())
}

#[tokio::test]
async fn the_machines_role_is_used_when_it_is_asked_for() -> Result<()> {
    let keys = r#"{"AccessKeyId":"of-role","SecretAccessKey":"s","Token":"t","Expiration":"2999-01-01T00:00:00Z"}"#;
    let (metadata, _) = server(&[(200, "session"), (200, "role"), (200, keys)]);
    let (url, requests) = server(&[EMPTY]);
    by_flags(&format!(
        "--s3-endpoint={url} --s3-instance-role --s3-metadata-endpoint={metadata}"
    ))
    .names("")
    .await?;
    assert!(
        requests
            .recv()
            .expect("a request")
            .contains("credential=of-role/")
    );
    Ok(())
}

#[tokio::test]
async fn bad_input_and_endless_responses_are_errors() {
    let (url, _requests) = server(&[(200, &"x".repeat(5 << 20))]);
    for (bucket, expected) in [
        (stored("127.0.0.1:9"), "not a URL"),
        (stored(&format!("{url}/?a")), "not a URL"),
        (
            Bucket {
                name: "a b".to_owned(),
                ..stored(&url)
            },
            "not the name of a bucket",
        ),
        (
            Bucket {
                region: "\n".to_owned(),
                ..stored(&url)
            },
            "not the name of a region",
        ),
        (stored(&url), "larger than 4 MiB"),
    ] {
        let error = bucket.names("").await.expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

/// The checksums that each request had.
fn checksums_of(requests: &Receiver<String>) -> Vec<String> {
    let of = |head: String| {
        let signed = head
            .split("signedheaders=")
            .nth(1)
            .unwrap_or_default()
            .split(',')
            .next()
            .unwrap_or_default();
        let sums = signed
            .split(';')
            .filter(|name| name.contains("md5") || name.contains("checksum"));
        sums.collect::<Vec<_>>().join(" ")
    };
    requests.try_iter().map(of).collect()
}

#[tokio::test]
async fn checksums_are_signed_and_are_those_that_the_service_takes() -> Result<()> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "abc").expect("written");
    let (url, requests) = server(&[(200, "")]);
    stored(&url).put("k", file.path()).await?;
    assert!(
        requests
            .recv()
            .expect("a request")
            .contains(&"content-md5: kAFQmDzST7DWlj99KOF/cg==".to_lowercase())
    );

    let demand = (
        400,
        "<Message>Missing required header for this request: x-amz-checksum-*</Message>",
    );
    let unknown = (
        400,
        "<Code>InvalidArgument</Code><Message>Content-MD5 is not supported</Message>",
    );
    let (url, requests) = server(&[
        demand,
        (200, ""),
        unknown,
        unknown,
        demand,
        (200, ""),
        demand,
        demand,
        (204, ""),
    ]);
    stored(&url).put("k", file.path()).await?;
    assert_eq!(
        checksums_of(&requests),
        ["content-md5", "content-md5 x-amz-checksum-sha256"]
    );
    stored(&url).put("k", file.path()).await?;
    assert_eq!(checksums_of(&requests)[2..], ["x-amz-checksum-sha256", ""]);
    stored(&url).remove("k").await?;
    assert_eq!(
        checksums_of(&requests),
        ["", "content-md5", "x-amz-checksum-sha256"]
    );

    let (url, _requests) = server(&[
        (400, "<Code>BadDigest</Code> The Content-MD5 did not match"),
        (200, ""),
    ]);
    assert!(
        stored(&url).put("k", file.path()).await.is_err(),
        "damaged data is not sent again without its checksum"
    );

    file.as_file().set_len(PART_BYTES + 1).expect("a length");
    let begun = (
        200,
        "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>",
    );
    let done = (
        200,
        "<CompleteMultipartUploadResult><ETag>e</ETag></CompleteMultipartUploadResult>",
    );
    let (url, requests) = server(&[begun, demand, (204, ""), begun, (200, ""), (200, ""), done]);
    stored(&url).put("k", file.path()).await?;
    let both = "content-md5 x-amz-checksum-sha256";
    assert_eq!(
        checksums_of(&requests),
        [
            "",
            "content-md5",
            "",
            "x-amz-checksum-algorithm",
            both,
            both,
            ""
        ]
    );
    Ok(())
}

#[tokio::test]
async fn a_read_beyond_the_end_returns_nothing() -> Result<()> {
    let bucket = stored(&server(&[(416, ""), (200, ""), (416, ""), (200, "longer")]).0);
    assert_eq!(Session::open(&bucket)?.read("empty", 0..9).await?, b"");
    assert!(Session::open(&bucket)?.read("other", 0..9).await.is_err());
    Ok(())
}
