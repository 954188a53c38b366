//! The messages here were sent by Incus 6.0.4 and LXD 5.0.2.

use bytes::Bytes;

use super::*;
use crate::protocol::socket::pair;

/// A container with one snapshot.
const CONTAINER: &str = "0800220273312a2e0a027331120b0a06757365722e781201311a0764656661756c742000300238004080f2d6ca06\
                         4880f2d6ca06500038004208080110011800200148006801";
/// A volume of files with one snapshot.
const VOLUME: &str = "080022037673312a2a0a0376733112090a0473697a6512013020003000380040bfc9ffdd98fc83fa1850bfc9ffdd98fc83fa18\
                      4208080110011801200158006801";
/// The same in LXD.
const OLDER_VOLUME: &str = "080022037673312a110a03767331200030003800400048005000420808011001180120016801";
/// A disk of 8 MiB.
const DISK: &str = "08044208080110011801200158808080046801";
/// The end, and a failure.
const GOOD: &str = "0801";
const BAD: &str = "08001203776879";

fn bytes(text: &str) -> Bytes {
    let text: Vec<u8> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
    let digit = |digit: u8| char::from(digit).to_digit(16).and_then(|digit| u8::try_from(digit).ok()).unwrap();
    text.chunks(2).map(|two| digit(two[0]) << 4 | digit(two[1])).collect()
}

fn header(text: &str) -> Header {
    Header::decode(bytes(text)).unwrap()
}

#[test]
fn offers_of_other_servers_are_understood() {
    let container = header(CONTAINER);
    assert_eq!((container.form, container.names.as_slice(), container.has_index()), (0, &["s1".to_owned()][..], true));
    let snapshot = &container.snapshots[0];
    assert_eq!((snapshot.name.as_str(), snapshot.architecture, snapshot.created), ("s1", 2, Some(1_767_225_600)));
    assert_eq!(snapshot.config, [ConfigEntry { key: "user.x".into(), value: "1".into() }]);
    assert_eq!(snapshot.profiles, ["default"]);

    assert_eq!(header(VOLUME).snapshots[0].created, Some(1_798_079_612_614_337_727));
    assert_eq!(header(OLDER_VOLUME).snapshots[0].created, Some(0));
    let disk = header(DISK);
    assert_eq!((disk.form, disk.size, disk.names.len()), (Form::Disk.number(), Some(8 << 20), 0));
}

#[test]
fn an_offer_is_written_as_others_write_it() {
    for text in [CONTAINER, VOLUME, OLDER_VOLUME, DISK] {
        assert_eq!(header(text).encode_to_vec(), bytes(text));
    }
}

#[test]
fn an_answer_holds_only_what_both_can_do() {
    let offer = header(CONTAINER);
    let answer = offer.answer(Form::Files, &["s1".into(), "other".into()], false);
    assert_eq!((&answer.names, &answer.snapshots), (&offer.names, &offer.snapshots));
    assert_eq!(answer.rsync, Some(Features::FILES));
    answer.check_answer(&offer, Form::Files).unwrap();
    assert!(answer.check_answer(&offer, Form::Disk).is_err());
    assert!(Header { names: vec!["s2".into()], ..answer.clone() }.check_answer(&offer, Form::Files).is_err());

    let refresh = offer.answer(Form::Files, &[], true);
    assert_eq!((refresh.names.len(), refresh.snapshots.len(), refresh.refresh), (0, 0, Some(true)));
    assert_eq!(Header { rsync: None, ..offer }.answer(Form::Files, &[], true).rsync, Some(Features::NONE));
}

#[test]
fn files_of_a_running_guest_come_twice() {
    let offer = Header::offer(Form::Files, Vec::new()).while_running();
    assert!(offer.answer(Form::Files, &[], false).sends_files_twice());
    assert!(!header(CONTAINER).answer(Form::Files, &[], false).sends_files_twice());
    // With memory, which nobody has asked for.
    assert!(!Header { memory: Some(0), ..offer }.answer(Form::Files, &[], false).sends_files_twice());
}

#[test]
fn other_servers_ignore_the_session() {
    let offer =
        SessionOffer::new(VolumeId(uuid::Uuid::from_u128(1)), Epoch(3), None, &[SnapshotId(uuid::Uuid::from_u128(2))]);
    let ours = Header { session: Some(offer), ..header(CONTAINER) };
    assert!(ours.session().is_some());
    assert!(ours.encode_to_vec().starts_with(&bytes(CONTAINER)), "it comes after all that they know");
    assert!(ours.answer(Form::Files, &[], false).session.is_none());
    assert!(Header { names: Vec::new(), ..ours }.session().is_none());
}

#[tokio::test]
async fn a_verdict_may_come_in_place_of_a_header() {
    let (mut near, mut far) = pair();
    for text in [CONTAINER, BAD, GOOD, BAD] {
        near.send(Message::Bytes(bytes(text))).await.unwrap();
    }
    near.send(Message::End).await.unwrap();
    assert_eq!(receive(&mut far).await.unwrap(), header(CONTAINER));
    assert_eq!(receive(&mut far).await.unwrap_err().to_string(), "why");
    assert_eq!(receive_copy_result(&mut far).await.unwrap(), Some(CopyResult { success: true, why: None }));
    assert_eq!(receive_copy_result(&mut far).await.unwrap(), Some(CopyResult::failed("why")));
    assert!(receive_copy_result(&mut far).await.is_err());
    drop(near);
    assert_eq!(receive_copy_result(&mut far).await.unwrap(), None);
}
