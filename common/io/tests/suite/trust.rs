//! Authentication must give the same results over TLS and in the simulator.

use boomfs_io::sim::World;
use boomfs_io::trust::{Authority, Credentials, Keys, Principal, PrivateKey};
use boomfs_io::{Io, PeerAuth, Stream};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const SOON: Duration = Duration::from_secs(5);

fn principal(role: &str, number: u64) -> Principal {
    Principal {
        role: role.to_owned(),
        number,
    }
}

/// The two ends of a connection, or why there is none.
async fn meet(
    server: &Io,
    client: &Io,
    addr: &str,
    role: &str,
) -> (std::io::Result<Stream>, std::io::Result<Stream>) {
    let listener = server.listen(addr).await.unwrap();
    let place = listener.local_addr();
    let answers = async {
        let (stream, _) = listener.accept().await.unwrap();
        server.greet(stream, SOON).await
    };
    tokio::join!(answers, client.connect(&place, role, SOON))
}

/// What must hold on two machines, of which the second gets a listener's address.
async fn all(server: &Io, client: &Io, addr: &str) {
    let authority = Authority::found(server).unwrap();
    let with = |io: &Io, credentials: &Credentials| {
        io.with_keys(Arc::new(
            Keys::new(std::slice::from_ref(credentials)).unwrap(),
        ))
    };
    let own = authority
        .credentials(server, &principal("namenode", 7))
        .unwrap();
    let server_io = with(server, &own);
    let mount = authority
        .credentials(client, &principal("mount", 8))
        .unwrap();
    let client_io = with(client, &mount);

    // Both know one another, and what one says the other hears.
    let (there, here) = meet(&server_io, &client_io, addr, "namenode").await;
    let (there, mut here) = (there.unwrap(), here.unwrap());
    assert_eq!(*there.met(), PeerAuth::Known(principal("mount", 8)));
    assert_eq!(*here.met(), PeerAuth::Known(principal("namenode", 7)));
    here.write_all(b"hello").await.unwrap();
    here.flush().await.unwrap();
    let (mut read, mut write) = there.into_split();
    let mut heard = [0; 5];
    read.read_exact(&mut heard).await.unwrap();
    write.write_all(&heard).await.unwrap();
    write.flush().await.unwrap();
    here.read_exact(&mut heard).await.unwrap();
    assert_eq!(heard, *b"hello");

    // A server with another role is rejected.
    let (_, here) = meet(&server_io, &client_io, addr, "datanode").await;
    assert_eq!(here.unwrap_err().kind(), ErrorKind::PermissionDenied);

    // Certificates of another authority are worth nothing, on either side.
    let other = Authority::found(client).unwrap();
    let foreign = with(
        client,
        &other.credentials(client, &principal("mount", 8)).unwrap(),
    );
    let (there, here) = meet(&server_io, &foreign, addr, "namenode").await;
    assert!(there.is_err());
    assert_eq!(here.unwrap_err().kind(), ErrorKind::PermissionDenied);

    // Somebody new knows the authority by its fingerprint, and gets a certificate for a key that nobody else sees.
    let enrolling = |of: &Authority| Arc::new(Keys::enrolling(of.fingerprint()).unwrap());
    let (there, here) = meet(
        &server_io,
        &client.with_keys(enrolling(&authority)),
        addr,
        "namenode",
    )
    .await;
    assert_eq!(*there.unwrap().met(), PeerAuth::Stranger);
    here.unwrap();
    let (_, here) = meet(
        &server_io,
        &client.with_keys(enrolling(&other)),
        addr,
        "namenode",
    )
    .await;
    assert_eq!(here.unwrap_err().kind(), ErrorKind::PermissionDenied);
    let secret = PrivateKey::new(client).unwrap();
    let given = authority
        .certify(&secret.public(), &principal("datanode", 9), server.now_ns())
        .unwrap();
    let own = Credentials::new(&secret, &given).unwrap();
    let (there, _) = meet(&server_io, &with(client, &own), addr, "namenode").await;
    assert_eq!(
        *there.unwrap().met(),
        PeerAuth::Known(principal("datanode", 9))
    );

    // Of credentials for several clusters the right ones are shown.
    let both = [
        other.credentials(client, &principal("mount", 1)).unwrap(),
        mount,
    ];
    let both = client.with_keys(Arc::new(Keys::new(&both).unwrap()));
    let (there, _) = meet(&server_io, &both, addr, "namenode").await;
    assert_eq!(
        *there.unwrap().met(),
        PeerAuth::Known(principal("mount", 8))
    );
}

#[tokio::test]
async fn real_connections() {
    all(&Io::real(), &Io::real(), "127.0.0.1:0").await;
}

#[test]
fn simulated_connections() {
    let world = World::new(3);
    let (server, client) = (world.node("a"), world.node("b"));
    world.run(all(&server, &client, "a:0"));
}

#[tokio::test]
async fn plaintext_peer_is_detected() {
    let io = Io::real();
    let authority = Authority::found(&io).unwrap();
    let own = authority
        .credentials(&io, &principal("namenode", 7))
        .unwrap();
    let guarded = io.with_keys(Arc::new(Keys::new(&[own]).unwrap()));
    let listener = guarded.listen("127.0.0.1:0").await.unwrap();
    let mut here = io
        .connect(&listener.local_addr(), "namenode", SOON)
        .await
        .unwrap();
    here.write_all(b"BOOM").await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    assert_eq!(
        *guarded.greet(stream, SOON).await.unwrap().met(),
        PeerAuth::InClear
    );
    // The other way round: a listener without keys.
    let listener = io.listen("127.0.0.1:0").await.unwrap();
    let answers = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let _ = stream.write_all(b"what is this?").await;
    };
    let place = listener.local_addr();
    let ((), refused) = tokio::join!(answers, guarded.connect(&place, "namenode", SOON));
    let why = refused.unwrap_err();
    assert_eq!(why.kind(), ErrorKind::PermissionDenied);
    assert!(why.to_string().contains("--insecure"), "{why}");
}

#[test]
fn credentials_round_trip_through_pem() {
    let io = Io::real();
    let authority = Authority::found(&io).unwrap();
    let again = Authority::from_pem(authority.to_pem().as_bytes()).unwrap();
    assert_eq!(again.fingerprint(), authority.fingerprint());
    let own = again.credentials(&io, &principal("mount", 3)).unwrap();
    let read = Credentials::from_pem(own.to_pem().as_bytes()).unwrap();
    assert_eq!(*read.badge(), principal("mount", 3));
    for broken in ["", "x", &authority.to_pem()] {
        assert!(Credentials::from_pem(broken.as_bytes()).is_err());
    }
    assert!(
        authority
            .certify(&[1, 2], &principal("mount", 3), 0)
            .is_err()
    );
}
