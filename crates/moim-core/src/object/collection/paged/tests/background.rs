//! Large removals whose computations run in the background.

use std::sync::mpsc::{Receiver, Sender, channel};

use super::*;

type Job = Box<dyn FnOnce() + Send>;

impl Background for Sender<Job> {
    fn spawn(&self, job: Job) {
        drop(self.send(job));
    }

    fn removals_min(&self) -> usize {
        4
    }
}

#[derive(Debug)]
struct RowsWithJobs(Arc<Rows>, Sender<Job>);

impl PageSource for RowsWithJobs {
    fn read(&self, key: &Bytes, _may_defer: bool) -> Result<Option<Bytes>, Miss> {
        self.0.read(key, false)
    }

    fn background(&self) -> Option<Arc<dyn Background>> {
        Some(Arc::new(self.1.clone()))
    }
}

struct Host {
    disk: Disk,
    jobs: Receiver<Job>,
}

impl Host {
    fn with(state: &Collection) -> Self {
        let shape = Shape { paged_bytes: 0, ..Shape::DEFAULT };
        let (mut disk, (sender, jobs)) = (Disk::with(state, shape), channel());
        let source = RowsWithJobs(Arc::clone(&disk.rows), sender);
        disk.volume = Volume::new(&Pager::new(Arc::new(source), shape), Bytes::new());
        Self { disk, jobs }
    }

    fn run_jobs(&self) {
        self.jobs.try_iter().for_each(|job| job());
    }

    /// Runs work that must wait for one job, and must leave nearly all reads to that job.
    fn run<R>(&self, bytes_max: u64, work: impl Fn() -> R) -> Result<R, Miss> {
        let turn = || {
            self.disk.take_reads();
            let result = Allowance::deferring(bytes_max).with_background().attempt(&work);
            assert!(self.disk.take_reads() < 20);
            result
        };
        assert_eq!([turn().err(), turn().err()], [Some(Miss::Later); 2]);
        self.run_jobs();
        turn()
    }

    /// Repeats work until it has the results of all its jobs.
    fn finish<R>(&self, work: impl Fn() -> R) -> R {
        let turn = |_| {
            self.run_jobs();
            Allowance::deferring(u64::MAX).with_background().attempt(&work).ok()
        };
        (0..50).find_map(turn).unwrap()
    }

    fn store(&mut self, state: &Collection) -> Collection {
        self.run(u64::MAX, || state.update_indexes()).unwrap();
        self.disk.store(state);
        self.disk.audited()
    }
}

/// Returns a sorted set in which some members have concurrent elements.
fn merged_set() -> (Cluster, Collection) {
    let (mut cluster, start) = filled(Kind::SortedSet, 5_000);
    let [ours, theirs] = [0, 1].map(|at| {
        let change = |it: &mut Contents| (0..100).for_each(|number| put(it, 50 * number, number));
        Object::Collection(changed(&mut cluster, at, &start, change))
    });
    (cluster, pageable(&join(&ours, &theirs)).unwrap().clone())
}

#[test]
fn a_trim_in_the_background_gives_the_same_state_as_one_within_a_turn() {
    let (cluster, start) = merged_set();
    for ranks in [100..3_000, 0..4_900] {
        let change = |it: &mut Contents| {
            it.remove_by_score(ranks.clone());
            put(it, 4_800, 7);
            put(it, 9_999, 7);
        };
        let [mut leader, mut replica] = [(); 2].map(|()| Host::with(&start));
        let within_turn = changed(&mut cluster.clone(), 0, &leader.disk.open(), change);
        let expected = run(|| within_turn.resident());

        let (before, own) = (leader.disk.open(), replica.disk.open());
        let contents = leader.run(u64::MAX, || {
            let mut contents = before.contents();
            change(&mut contents);
            contents
        });
        let contents = contents.unwrap();
        let patched = Contents::patched(Some(start.contents()), &run(|| contents.to_patch()), None);
        assert_eq!(patched.unwrap(), expected.contents());
        let written = changed(&mut cluster.clone(), 0, &before, |it| it.clone_from(&contents));
        let delta = run(|| written.large_after(Some(&before), NODE, u64::MAX).1);
        let stub = Object::decode(delta).unwrap().stub().unwrap().clone();
        let apply = || stub.apply_delta(|_| Some(own.clone())).unwrap().finish(NODE).unwrap();
        let applied = replica.run(u64::MAX, apply).unwrap();
        assert_eq!(leader.store(&written), expected);
        assert_eq!(replica.store(&applied), expected);

        drop((within_turn, before, own, contents, written, applied));
        for host in [leader, replica] {
            let (volume, pager) = (&host.disk.volume, &host.disk.volume.pager);
            assert!(pager.is_freeing() && pager.loaded_bytes() > 0);
            host.run_jobs();
            assert_eq!((pager.loaded_bytes(), volume.oldest_in_use()), (0, None));
            assert!(!pager.is_freeing() && !pager.is_computing());
        }
    }
}

#[test]
fn a_job_keeps_the_memory_limit_and_serves_only_its_own_input() {
    let host = Host::with(&filled(Kind::SortedSet, 5_000).1);
    let state = host.disk.open();
    let trim = |added: usize, removed: usize| {
        let mut contents = state.contents();
        (0..added).for_each(|number| put(&mut contents, 9_000 + number, 0));
        contents.remove_by_score(0..removed);
        contents.len()
    };
    assert_eq!(host.run(200_000, || trim(0, 3_000)), Err(Miss::TooLarge));
    assert_eq!(host.run(u64::MAX, || trim(0, 3_000)), Ok(2_000));
    let mut allowance = Allowance::deferring(u64::MAX).with_background();
    assert_eq!(allowance.attempt(|| trim(0, 3_010)), Ok(1_990), "the range has grown a little");
    assert_eq!(host.run(u64::MAX, || trim(0, 2_000)), Ok(3_000));
    assert_eq!(host.run(u64::MAX, || trim(1, 3_000)), Ok(2_001));
    assert_eq!(allowance.attempt(|| trim(0, 1_000)), Err(Miss::Later));
    assert_eq!(allowance.attempt(|| trim(0, 500)), Ok(4_500), "the jobs are replaced for ever");
}

#[test]
fn a_job_that_ends_without_a_result_fails_its_removal_once() {
    let host = Host::with(&filled(Kind::SortedSet, 100).1);
    let (state, mut allowance) =
        (host.disk.open(), Allowance::deferring(u64::MAX).with_background());
    let trim = || state.contents().remove_by_score(0..50);
    assert_eq!(allowance.attempt(trim), Err(Miss::Later));
    drop(host.jobs.try_recv());
    assert!(!host.disk.volume.pager.is_computing());
    assert_eq!(allowance.attempt(trim), Err(Miss::Unreadable));
    assert_eq!(host.run(u64::MAX, trim), Ok(()));
}

fn remove_numbers(contents: &mut Contents, numbers: impl Iterator<Item = usize>) {
    let names: Vec<_> = numbers.map(|number| format!("{number:06}")).collect();
    contents.remove_names(names.iter().map(String::as_bytes));
}

#[test]
fn removals_by_name_and_by_rank_leave_their_reads_to_a_job() {
    for kind in [Kind::Hash, Kind::List] {
        let host = Host::with(&filled(kind, 2_000).1);
        let state = host.disk.open();
        let remove = || {
            let (mut contents, numbers) = (state.contents(), (0..2_000).step_by(2));
            if kind == Kind::List {
                contents.remove_ranks(&numbers.collect::<Vec<_>>());
            } else {
                remove_numbers(&mut contents, numbers);
            }
            contents.len()
        };
        assert_eq!(host.run(u64::MAX, remove), Ok(1_000));
    }
}

#[test]
fn a_second_trim_may_cut_around_the_members_that_the_first_has_left() {
    let (cluster, start) = merged_set();
    assert_same_in_background(&cluster, &start, |it| {
        it.remove_by_score(0..50);
        it.remove_by_score(0..4_900);
    });
}

/// Returns the state that a change gives within a turn, and the one that it gives with jobs.
fn assert_same_in_background(
    cluster: &Cluster,
    start: &Collection,
    change: impl Fn(&mut Contents),
) -> [Collection; 2] {
    let mut host = Host::with(start);
    let (expected, before) = (changed(&mut cluster.clone(), 0, start, &change), host.disk.open());
    let contents = host.finish(|| {
        let mut contents = before.contents();
        change(&mut contents);
        contents
    });
    let written = changed(&mut cluster.clone(), 0, &before, |it| it.clone_from(&contents));
    host.finish(|| written.update_indexes());
    host.disk.store(&written);
    let (stored, visible) = (host.disk.audited(), expected.contents());
    assert!(run(|| contents == visible) && stored.contents() == visible);
    [expected, stored]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_mix_of_writes_and_background_removals_gives_the_same_state(
        kind in prop::sample::select(&[Kind::List, Kind::Hash, Kind::SortedSet][..]),
        edits in prop::collection::vec((0..5, 0_usize..40, 1_usize..9, 1_usize..3), 1..8),
    ) {
        let (cluster, start) = filled(kind, 60);
        let [expected, stored] = assert_same_in_background(&cluster, &start, |it| {
            for &(edit, first, count, step) in &edits {
                let numbers = (first..it.len()).step_by(step).take(count);
                match edit {
                    0 => it.remove_ranks(&numbers.collect::<Vec<_>>()),
                    1 => it.remove_by_score(first..first + count),
                    2 if kind != Kind::List => remove_numbers(it, numbers),
                    _ => numbers.for_each(|number| put(it, number, number + count)),
                }
            }
        });
        prop_assert_eq!(stored, expected);
    }
}
