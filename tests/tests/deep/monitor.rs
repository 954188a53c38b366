//! `basalt-vmm` with guests of a few instructions. These tests need KVM, so they run in an emulated VM that has it.

use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use basalt_tests::monitor::{IDLE, Monitor};
use basalt_tests::{facility, require};
use basalt_vmm::protocol::{Request, Round, Stage, Status};

/// Prints 1, 2, 3 and so on at full speed, from a count in its memory:
/// `mov dx, 0x3f8; mov ebx, 2 MiB; again: inc byte [rbx]; mov al, [rbx]; out dx, al; jmp again`.
const COUNTER: &[u8] = &[0x66, 0xba, 0xf8, 0x03, 0xbb, 0, 0, 0x20, 0, 0xfe, 0x03, 0x8a, 0x03, 0xee, 0xeb, 0xf9];

#[test]
#[ignore = "needs KVM: make deep"]
fn a_guest_ends_by_itself_or_with_the_reason() {
    require!(facility::microvms());
    // mov dx, 0x600; mov al, 0x34; out dx, al; hlt
    let power_off: &[u8] = &[0x66, 0xba, 0x00, 0x06, 0xb0, 0x34, 0xee, 0xf4];
    // mov ebx, 0xc0004000; mov word [rbx + 0x18], 3; mov word [rbx + 0x1c], 1; hlt
    let odd_queue = &[0xbb, 0, 0x40, 0, 0xc0, 0x66, 0xc7, 0x43, 0x18, 3, 0, 0x66, 0xc7, 0x43, 0x1c, 1, 0, 0xf4];
    let stopped = "the guest was stopped at its entropy source (00:01.0): the size of queue 0 is 3, not a power of two up to 16\n";
    // ud2, without a handler
    let triple_fault = &[0x0f, 0x0b];
    let resets = "the guest has reset 10 times in a row: its kernel cannot start\n";
    for (code, status, said) in [(power_off, 0, ""), (odd_queue, 1, stopped), (triple_fault, 1, resets)] {
        assert_eq!(Monitor::boot(code).unwrap().end().unwrap(), (Some(status), said.to_owned()));
    }
}

/// Checks that the counter resumes in `next` where it was paused in `last`.
fn goes_on(last: &Monitor, next: &Monitor) -> anyhow::Result<()> {
    assert_eq!(next.ask::<Status>(&Request::Status, None)?.stage, Stage::Paused);
    next.notify(&Request::Resume, None)?;
    let all = [last.printed(1)?, next.printed(300)?].concat();
    assert!(all.windows(2).all(|pair| pair[1] == pair[0].wrapping_add(1)), "{all:?}");
    next.notify(&Request::Pause, None)
}

#[test]
#[ignore = "needs KVM: make deep"]
fn copies_go_on_at_the_instruction_where_their_source_was_saved() {
    require!(facility::microvms());
    let source = Monitor::boot(COUNTER).unwrap();
    let file = tempfile::tempfile().unwrap();
    source.printed(10).unwrap();
    source.notify(&Request::Save { max_bytes: None }, Some(file.as_fd())).unwrap();
    for _ in 0..2 {
        let copy = Monitor::start(IDLE).unwrap();
        copy.notify(&Request::Restore, Some(file.as_fd())).unwrap();
        goes_on(&source, &copy).unwrap();
    }
    file.set_len(file.metadata().unwrap().len() - 100).unwrap();
    let refused = Monitor::start(IDLE).unwrap().notify(&Request::Restore, Some(file.as_fd())).unwrap_err();
    assert!(refused.to_string().contains("its state is damaged"), "{refused}");
}

#[test]
#[ignore = "needs KVM: make deep"]
fn a_move_loses_no_write_and_one_that_has_ended_pauses_nothing() {
    require!(facility::microvms());
    let source = Monitor::boot(COUNTER).unwrap();
    source.printed(10).unwrap();
    for is_aborted in [true, false] {
        let target = Monitor::start(IDLE).unwrap();
        let (near, far) = UnixStream::pair().unwrap();
        std::thread::scope(|scope| {
            let received = scope.spawn(|| target.notify(&Request::Receive, Some(far.as_fd())));
            for all in [true, false] {
                source.ask::<Round>(&Request::SendMemory { sends_all_pages: all }, Some(near.as_fd())).unwrap();
            }
            source.printed(source.printed(1).unwrap().len() + 10).unwrap();
            if is_aborted {
                source.notify(&Request::AbortMigration, None).unwrap();
            }
            let sent = source
                .notify(&Request::PauseToSend, None)
                .and_then(|()| source.notify(&Request::SendFinalState, Some(near.as_fd())));
            drop(near);
            assert_eq!([sent.is_err(), received.join().unwrap().is_err()], [is_aborted; 2]);
        });
        if is_aborted {
            assert_eq!(source.ask::<Status>(&Request::Status, None).unwrap().stage, Stage::Running)
        } else {
            goes_on(&source, &target).unwrap()
        }
    }
}

#[test]
#[ignore = "needs KVM: make deep"]
fn a_stall_halts_a_guest_for_its_time_and_ends_no_pause() {
    require!(facility::microvms());
    let source = Monitor::boot(COUNTER).unwrap();
    let (near, mut far) = UnixStream::pair().unwrap();
    std::thread::spawn(move || std::io::copy(&mut far, &mut std::io::sink()));
    source.ask::<Round>(&Request::SendMemory { sends_all_pages: true }, Some(near.as_fd())).unwrap();
    let stall = || source.notify(&Request::HaltProcessors { milliseconds: 1000 }, None).unwrap();
    let is_halted = || {
        let before = source.printed(1).unwrap().len();
        std::thread::sleep(Duration::from_millis(300));
        source.printed(1).unwrap().len() == before
    };
    assert!(!is_halted());
    for pauses in [false, true] {
        std::thread::scope(|scope| {
            let stalled = scope.spawn(stall);
            while !is_halted() {
                assert!(!stalled.is_finished(), "the guest ran all the time");
            }
            if pauses {
                source.notify(&Request::PauseToSend, None).unwrap();
            }
        });
        assert_eq!(is_halted(), pauses);
    }
}
