//! Backups of an instance with a storage volume.

use super::*;

fn volume() -> VolumeId {
    volume_series(SERIES, VolumeId(Uuid::from_u128(8)))
}

/// The steps of the sender, with a retention of one day.
async fn run(bed: &Bed, repository: &Repository, day: usize) -> Result<(), Error> {
    let volumes = [Source { series: volume(), ..bed.source(day) }];
    if let Some(draft) = repository.save_group(&bed.source(day), &volumes, &Progress::new()).await? {
        repository.complete_group(draft, &volumes).await?;
    }
    repository.prune(SERIES, Retention { daily: 1, ..Retention::default() }, Timestamp(MONDAY)).await?;
    repository.remove_orphans(|series| belongs_to(series, SERIES), |found| found != guid(day)).await
}

async fn guids(repository: &Repository, series: VolumeId) -> Vec<StateGuid> {
    repository.list_backups(series).await.unwrap().iter().map(|saved| saved.guid).collect()
}

/// Interrupts a run after every `step` calls to the store.
async fn interrupt(step: usize, loses_reply: bool) {
    let mut calls = 2;
    let mut done = false;
    while !done {
        let bed = Bed::new(4, 100);
        let repository = bed.repository().await;
        for day in 0..2 {
            run(&bed, &repository, day).await.unwrap();
        }
        let cut = Cut { inner: Directory::new(bed.target()), left: AtomicUsize::new(calls), loses_reply, fills: false };
        done = async { run(&bed, &Repository::open(Arc::new(cut), key("a")).await?, 2).await }.await.is_ok();
        for found in guids(&repository, SERIES).await {
            let day = (0..3).find(|day| guid(*day) == found).unwrap();
            let to = NewVolume::custom(VolumeId(Uuid::new_v4()), Epoch(1), Content::Files, None);
            repository.restore(volume(), found, &bed.store, &to, true, &Progress::new()).await.unwrap();
            let made = bed.store.volumes.open(to.id).await.unwrap().unwrap();
            assert!(
                delta::is_same(state(&bed.days[day]), state(made.volume_directory())).await.unwrap(),
                "{calls} calls"
            );
        }
        run(&bed, &repository, 3).await.unwrap();
        assert_eq!(guids(&repository, volume()).await, [guid(0), guid(3)], "{calls} calls");
        for day in [3, 0] {
            repository.remove(SERIES, guid(day)).await.unwrap();
        }
        repository.remove_orphans(|_| true, |_| true).await.unwrap();
        assert_eq!(bed.objects(), [bed.target().join(MARKER_OBJECT)], "{calls} calls");
        calls += step;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_group_is_complete_or_absent() {
    interrupt(7, true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make deep"]
async fn a_group_is_complete_or_absent_after_each_call() {
    interrupt(1, false).await;
    interrupt(1, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_has_lost_a_volume_is_damaged() {
    let bed = Bed::new(2, 100);
    let repository = bed.repository().await;
    for day in 0..2 {
        run(&bed, &repository, day).await.unwrap();
    }
    repository.remove(volume(), guid(1)).await.unwrap();
    for day in 0..2 {
        repository.check_group(SERIES, guid(day), &[volume()]).await.unwrap();
    }
    let all = repository.list_backups(SERIES).await.unwrap();
    assert_eq!(Vec::from_iter(repository.list_damaged(SERIES, &all).await.unwrap()), [guid(1)]);
}
