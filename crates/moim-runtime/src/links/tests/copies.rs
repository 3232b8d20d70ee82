//! Tests of a second process with the id of a linked peer.

use moim_protocol::message::MembershipMessage;

use super::*;

/// Sends data from one end to another until the task is aborted, as a live node does.
fn keep_talking(from: &Rc<End>, to: u64) -> AbortHandle {
    let from = Rc::clone(from);
    let talk = async move {
        loop {
            from.say(to, &Message::Pong);
            from.links.flush();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::task::spawn_local(talk).abort_handle()
}

fn is_told_to_stop(end: &End) -> bool {
    end.take();
    end.seen.borrow().iter().any(|input| {
        matches!(input, Input::Peer(_, Message::Membership(MembershipMessage::Duplicate { .. })))
    })
}

#[test]
fn a_copy_is_rejected_and_the_original_keeps_its_link() {
    run(async {
        let (a, original) = (End::new(1).await, End::new(2).await);
        original.dial(&[&a]);
        until("they are linked", || a.linked(2) && original.linked(1)).await;
        keep_talking(&original, 1);
        let copy = End::at(2, 22, "127.0.0.1:0").await;
        copy.dial(&[&a]);
        until("the copy is told", || is_told_to_stop(&copy)).await;
        assert_eq!(a.count(2), (1, 0, 0), "the node never learns of the copy");
        assert_eq!(copy.count(1).0, 0, "the copy never has a link");
        assert!(!is_told_to_stop(&original));
    });
}

#[test]
fn a_paused_original_gets_its_link_back_from_the_copy() {
    run(async {
        let (a, original) = (End::new(1).await, End::new(2).await);
        original.dial(&[&a]);
        until("they are linked", || a.linked(2) && original.linked(1)).await;
        original.links.cut(Cut::All);
        let copy = End::at(2, 22, "127.0.0.1:0").await;
        copy.dial(&[&a]);
        until("the copy is linked", || copy.linked(1)).await;
        keep_talking(&copy, 1);
        keep_talking(&original, 1);
        original.links.cut(Cut::None);
        until("the original is linked again", || original.linked(1)).await;
        until("the copy is told", || is_told_to_stop(&copy)).await;
        assert!(!is_told_to_stop(&original));
    });
}

#[test]
fn a_node_at_a_new_address_is_a_copy_only_while_its_original_runs() {
    run(async {
        let original = End::new(2).await;
        let copy = End::at(2, 22, "127.0.0.1:0").await;
        let duplicate = copy.links.check_move(Some(&original.address)).await.unwrap_err();
        assert_eq!(duplicate.node, NodeId(2));
        assert!(!is_told_to_stop(&original));
        original.stop();
        let moved = End::at(2, 23, "127.0.0.1:0").await;
        assert_eq!(moved.links.check_move(Some(&original.address)).await, Ok(()));
    });
}
