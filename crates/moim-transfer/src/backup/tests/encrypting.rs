#![expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]

use age::secrecy::ExposeSecret as _;

use super::*;

/// Returns a public key, and the contents of its identity file.
fn key_pair() -> (String, Identities) {
    let key = age::x25519::Identity::generate();
    let file = format!("# a comment\n{}\n", key.to_string().expose_secret());
    (key.to_public().to_string(), Identities::parse(&file).unwrap())
}

fn encrypted_to(keys: &[&String]) -> CreateOptions {
    let keys: Vec<_> = keys.iter().copied().cloned().collect();
    CreateOptions { recipients: Recipients::parse(&keys).unwrap(), verify: true, ..small_files() }
}

#[test]
fn only_a_recipient_can_read_an_encrypted_backup() {
    let (world, (first, _), (second, identities)) = (World::new(), key_pair(), key_pair());
    world.source.set("0", 0, "top-secret");
    world.source.contents.lock().users[0].rules.push("#top-secret".to_owned());
    world.create_with(&encrypted_to(&[&first, &second])).unwrap();
    for ((folder, name), (content, _)) in world.store.files.lock().iter() {
        assert!(!content.windows(10).any(|it| it == b"top-secret"), "{name}");
        assert_eq!(content.starts_with(b"age-encryption.org/v1"), *folder == Folder::Data);
    }
    world.verify().unwrap();
    for wrong in [Identities::default(), key_pair().1] {
        let options = RestoreOptions { identities: wrong, allow_incomplete: true, ..everything() };
        let error = world.restore(&options).unwrap_err().to_string();
        assert!(error.contains("--identity") && error.contains(&second), "{error}");
    }
    let decrypting = VerifyOptions { identities: identities.clone(), ..VerifyOptions::default() };
    verify(&world.store.place(), &decrypting, &Job::default()).unwrap();
    world.restore(&RestoreOptions { identities, ..everything() }).unwrap();
    assert_eq!(world.target.snapshot(), world.source.snapshot());
}

#[test]
fn files_are_shared_only_between_backups_with_the_same_keys() {
    let (world, (first, _), (second, identities)) = (World::new(), key_pair(), key_pair());
    world.create().unwrap();
    assert_eq!(world.create_with(&encrypted_to(&[&first])).unwrap().reused_files, 0);
    assert!(world.create_with(&encrypted_to(&[&first])).unwrap().reused_files > 0);
    world.kill_backup_after(2, &small_files());
    let created = world.create_with(&encrypted_to(&[&second])).unwrap();
    assert_eq!((created.reused_files, created.resumed), (0, false));
    world.store.age_by_hours(49);
    assert_eq!(world.prune().unwrap().removed.len(), 3);
    world.restore(&RestoreOptions { identities, ..everything() }).unwrap();
    assert_eq!(world.target.snapshot(), world.source.snapshot());
}

#[test]
fn a_wrong_key_is_a_usage_error_that_does_not_show_it() {
    let secret = age::x25519::Identity::generate().to_string().expose_secret().to_owned();
    let errors = [
        Recipients::parse(std::slice::from_ref(&secret)).unwrap_err(),
        Identities::parse(&format!("{secret}x")).unwrap_err(),
        Identities::read(std::path::Path::new(&secret)).unwrap_err(),
        Identities::parse("# no key").unwrap_err(),
    ];
    for error in errors {
        assert!(
            error.kind() == ErrorKind::Usage && !error.to_string().contains(&secret),
            "{error}"
        );
    }
}

#[test]
fn a_post_quantum_key_works() {
    let key = age::pq::Identity::generate();
    let recipients = Recipients::parse(&[key.to_public().to_string()]).unwrap();
    let identities = Identities::parse(key.to_string().expose_secret()).unwrap();
    assert_eq!(
        identities.decrypt(&recipients.encrypt(b"x".to_vec()).unwrap()),
        Some(b"x".to_vec())
    );
}
