use super::*;

/// Returns a writer of the smallest log.
pub(crate) fn writer(directory: &Path) -> Writer {
    let mut writer = Writer::new(directory.to_owned());
    writer.set_size_limit(0, true).unwrap();
    writer
}

/// Returns records of about 1 kB, whose objects are these numbers.
pub(crate) fn records(numbers: std::ops::Range<u64>) -> Records {
    let record = |number: u64| Record {
        time: clock::to_rfc3339(Timestamp(number + 1)),
        object: number.to_string(),
        detail: "x".repeat(900),
        ..Record::default()
    };
    numbers.map(|number| (NodeId(1), record(number))).collect()
}

pub(crate) fn write(writer: &mut Writer, numbers: std::ops::Range<u64>) {
    writer.unwritten_records.extend(records(numbers));
    writer.write().unwrap();
    writer.sync().unwrap();
}

/// Returns the sequence number and the object of each whole line.
fn stored(directory: &Path) -> Vec<(u64, u64)> {
    let text = |segment: &Segment| std::fs::read_to_string(&segment.path).unwrap();
    let texts: Vec<String> = list(directory).unwrap().iter().map(text).collect();
    let records = texts.iter().flat_map(|text| text.lines()).flat_map(serde_json::from_str::<Record>);
    records.map(|record| (record.id[2..].parse().unwrap(), record.object.parse().unwrap())).collect()
}

fn objects(directory: &Path) -> Vec<u64> {
    stored(directory).into_iter().map(|(_, object)| object).collect()
}

#[test]
fn the_oldest_records_are_deleted_at_the_limit() {
    let directory = tempfile::tempdir().unwrap();
    let mut writer = writer(directory.path());
    write(&mut writer, 0..500);
    assert_eq!(writer.oldest_record_if_full, None);
    write(&mut writer, 500..2000);
    let used: u64 = list(directory.path()).unwrap().iter().map(|segment| segment.len).sum();
    assert!((MIN_LOG_BYTES / 8 * 7..=MIN_LOG_BYTES).contains(&used), "{used}");
    let kept = objects(directory.path());
    assert_eq!(kept, (kept[0]..2000).collect::<Vec<_>>());
    assert!(writer.oldest_record_if_full.is_some());
    writer.set_size_limit(4 * MIN_LOG_BYTES, true).unwrap();
    writer.write().unwrap();
    assert_eq!(writer.oldest_record_if_full, None);
}

#[test]
fn an_outdated_limit_deletes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut first = Writer::new(directory.path().to_owned());
    first.set_size_limit(2 * MIN_LOG_BYTES, true).unwrap();
    write(&mut first, 0..1500);
    let mut restarted = Writer::new(directory.path().to_owned());
    restarted.set_size_limit(MIN_LOG_BYTES, false).unwrap();
    write(&mut restarted, 1500..1501);
    assert_eq!(objects(directory.path()).len(), 1501);
    restarted.set_size_limit(MIN_LOG_BYTES, true).unwrap();
    restarted.write().unwrap();
    assert!(objects(directory.path()).len() < 1100);
}

#[test]
fn no_number_is_used_again_after_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    // As if the clock had been set back since this segment.
    std::fs::write(directory.path().join(format!("{}.jsonl", clock::now().plus_secs(3600).0)), "").unwrap();
    write(&mut writer(directory.path()), 0..5);
    let before = stored(directory.path());
    let last = list(directory.path()).unwrap().pop().unwrap();
    File::options().write(true).open(last.path).unwrap().set_len(last.len / 2).unwrap();
    write(&mut writer(directory.path()), 5..6);
    assert_eq!(objects(directory.path()), [0, 1, 5]);
    assert!(stored(directory.path())[2].0 > before[4].0);
}

#[test]
fn records_wait_while_the_disk_is_full() {
    let directory = tempfile::tempdir().unwrap();
    let mut writer = writer(directory.path());
    write(&mut writer, 0..1);
    let open = writer.open_segment.as_mut().unwrap();
    open.file.write_all_at(br#"{"id":"1-"#, open.len).unwrap();
    let file = std::mem::replace(&mut open.file, File::options().write(true).open("/dev/full").unwrap());
    writer.unwritten_records = records(1..3);
    assert_eq!(writer.write().unwrap_err().kind(), ErrorKind::StorageFull);
    writer.open_segment.as_mut().unwrap().file = file;
    write(&mut writer, 3..4);
    assert_eq!(objects(directory.path()), [0, 1, 2, 3]);
}

#[test]
fn a_deleted_directory_is_created_again() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("audit");
    let mut writer = writer(&directory);
    write(&mut writer, 0..1);
    std::fs::remove_dir_all(&directory).unwrap();
    write(&mut writer, 1..2);
    assert_eq!(objects(&directory), [1]);
    assert_eq!(directory.metadata().unwrap().mode() & 0o777, 0o700);
}
