//! How a node proves that it knows the cluster's secret without revealing it.
//!
//! Every proof covers the prover's role and both hellos, each of which has a random challenge. A
//! proof is therefore valid for one connection and one direction, and cannot be replayed or
//! reflected. With TLS it also covers a value that only the two ends of the TLS connection know, so
//! the holder of another certificate cannot relay it.
//!
//! The secret may be a password that can be guessed, so nodes first run a password-authenticated
//! key exchange that follows the construction of `CPace` (Haase and Labrique, 2019):
//!
//! 1. Each side hashes the secret and the hellos to a generator of the group ristretto255.
//! 2. Each side multiplies the generator by a random scalar and sends the result, its *share*.
//! 3. Each side multiplies the other's share by its own scalar. Both get the same point only if
//!    they started from the same secret.
//! 4. The proof is an HMAC over that point.
//!
//! A stranger can test one guess for each share that it sends, and learns nothing that would let it
//! test more guesses offline. A node that accepts two secrets sends a share for each.

use curve25519_dalek::ristretto::{CompressedRistretto, RistrettoPoint};
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::IsIdentity as _;
use hmac::{Hmac, KeyInit, Mac};
use moim_protocol::membership::Proof;
use sha2::Sha256;

use super::hello::HelloError;

type Code = Hmac<Sha256>;

/// Separates the key for proofs from other digests of a password that serves as the secret.
const KEY_LABEL: &[u8] = b"moim: proofs between nodes";

const ANY_LENGTH: &str = "HMAC takes keys of any length";

/// The cluster's secret, as a key for proofs.
pub(super) struct Secret(Code);

/// The proofs that this node accepts from the peer: one for each of its secrets.
pub(super) struct Expected(Vec<Code>);

/// The role of one side of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Speaker {
    Accepting,
    Dialing,
}

/// The frames of both hellos of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hellos<'a> {
    pub(super) accepting: &'a [u8],
    pub(super) dialing: &'a [u8],
    /// The channel binding of the TLS connection. It is empty without TLS.
    pub(super) binding: &'a [u8],
}

/// This node's side of a key exchange.
pub(super) struct KeyExchange {
    role: Speaker,
    /// One for each secret. This node proves the first.
    contributions: Vec<Contribution>,
}

struct Contribution {
    /// An HMAC with the secret's key that has already consumed the hellos.
    transcript: Code,
    scalar: Scalar,
    share: [u8; 32],
}

impl Speaker {
    fn label(self) -> &'static [u8] {
        match self {
            Self::Accepting => b"accepting",
            Self::Dialing => b"dialing",
        }
    }

    pub(super) fn other(self) -> Self {
        match self {
            Self::Accepting => Self::Dialing,
            Self::Dialing => Self::Accepting,
        }
    }
}

impl Secret {
    pub(super) fn new(text: &str) -> Self {
        let mut key = Code::new_from_slice(text.as_bytes()).expect(ANY_LENGTH);
        key.update(KEY_LABEL);
        Self(Code::new_from_slice(&key.finalize().into_bytes()).expect(ANY_LENGTH))
    }

    /// Computes the HMAC over both hellos. Each frame begins with its length, so their concatenation is unambiguous.
    fn code(&self, label: &[u8], hellos: Hellos<'_>) -> Code {
        let code = self.0.clone();
        let code = code.chain_update(label).chain_update(hellos.accepting);
        code.chain_update(hellos.dialing).chain_update(hellos.binding)
    }
}

impl KeyExchange {
    /// Starts an exchange for each of these secrets. There must be at least one.
    pub(super) fn new(
        secrets: &[Secret],
        role: Speaker,
        hellos: Hellos<'_>,
    ) -> Result<Self, HelloError> {
        assert!(!secrets.is_empty(), "a node without a secret has nothing to exchange");
        let contribute = |secret: &Secret| {
            let mut seed = [0; 64];
            for (half, number) in seed.as_chunks_mut::<32>().0.iter_mut().zip([0, 1]) {
                let code = secret.code(b"generator", hellos).chain_update([number]);
                half.copy_from_slice(&digest(code));
            }
            let scalar = Scalar::from_bytes_mod_order_wide(&random()?);
            let share = (RistrettoPoint::from_uniform_bytes(&seed) * scalar).compress().to_bytes();
            Ok(Contribution { transcript: secret.code(b"exchange", hellos), scalar, share })
        };
        let contributions = secrets.iter().map(contribute).collect::<Result<_, HelloError>>()?;
        Ok(Self { role, contributions })
    }

    /// Returns the shares to send to the peer.
    pub(super) fn shares(&self) -> Proof {
        Proof::Shares(self.contributions.iter().map(|own| own.share).collect())
    }

    /// Takes the peer's shares. Returns this node's proof, and the proofs to accept from the peer.
    pub(super) fn finish(self, theirs: &Proof) -> Result<(Proof, Expected), HelloError> {
        let shares = match theirs {
            Proof::Shares(shares) if !shares.is_empty() => shares,
            Proof::NoSecret => return Err(HelloError::NoSecretThere),
            _ => return Err(HelloError::OtherSecret),
        };
        let prove =
            |share| self.contributions[0].code(self.role, &self.contributions[0].share, share);
        let codes = shares.iter().map(|share| prove(share).map(digest));
        let proof = Proof::Codes(codes.collect::<Result<_, _>>()?);
        let expect = |own: &Contribution| own.code(self.role.other(), &shares[0], &own.share);
        let expected = self.contributions.iter().map(expect).collect::<Result<_, _>>()?;
        Ok((proof, Expected(expected)))
    }
}

impl Contribution {
    /// Returns the code that `prover` computes from its own share and the verifier's. One of the
    /// two is this contribution's share.
    fn code(
        &self,
        prover: Speaker,
        provers_share: &[u8; 32],
        verifiers_share: &[u8; 32],
    ) -> Result<Code, HelloError> {
        let theirs = if *provers_share == self.share { verifiers_share } else { provers_share };
        let point = CompressedRistretto(*theirs).decompress().map(|share| share * self.scalar);
        // With the identity as its share, a stranger would know the point without the secret.
        let point = point.filter(|point| !point.is_identity()).ok_or(HelloError::OtherSecret)?;
        let code = self.transcript.clone().chain_update(prover.label());
        let code = code.chain_update(provers_share).chain_update(verifiers_share);
        Ok(code.chain_update(point.compress().as_bytes()))
    }
}

impl Expected {
    /// Checks the peer's proof. Codes are compared in constant time.
    pub(super) fn check(self, proof: &Proof) -> Result<(), HelloError> {
        let expected = self.0.into_iter();
        let is_valid = match proof {
            Proof::Codes(codes) => {
                expected.zip(codes).any(|(it, code)| it.verify_slice(code).is_ok())
            }
            Proof::Shares(_) | Proof::OtherSecret => false,
            Proof::NoSecret => return Err(HelloError::NoSecretThere),
        };
        if is_valid { Ok(()) } else { Err(HelloError::OtherSecret) }
    }
}

fn digest(code: Code) -> [u8; 32] {
    code.finalize().into_bytes().into()
}

/// Returns unpredictable bytes from the operating system.
pub(super) fn random<const N: usize>() -> Result<[u8; N], HelloError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)
        .map_err(|error| HelloError::Io(std::io::Error::other(error.to_string())))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELLOS: Hellos<'_> = Hellos { accepting: b"a", dialing: b"d", binding: b"" };

    fn exchange(secrets: &str, role: Speaker, hellos: Hellos<'_>) -> KeyExchange {
        let secrets: Vec<_> = secrets.split(' ').map(Secret::new).collect();
        KeyExchange::new(&secrets, role, hellos).unwrap()
    }

    /// Whether each side accepts the proof of the other.
    fn accepted(a: KeyExchange, b: KeyExchange) -> (bool, bool) {
        let (shares_a, shares_b) = (a.shares(), b.shares());
        let (proof_a, expected_by_a) = a.finish(&shares_b).unwrap();
        let (proof_b, expected_by_b) = b.finish(&shares_a).unwrap();
        (expected_by_a.check(&proof_b).is_ok(), expected_by_b.check(&proof_a).is_ok())
    }

    #[test]
    fn a_node_accepts_a_peer_whose_first_secret_it_has() {
        for (accepting, dialing, expected) in [
            ("s", "s", (true, true)),
            ("s", "t", (false, false)),
            ("s t", "t s", (true, true)),
            ("s", "t s", (false, true)),
            ("s u", "t u", (false, false)),
        ] {
            let a = exchange(accepting, Speaker::Accepting, HELLOS);
            let d = exchange(dialing, Speaker::Dialing, HELLOS);
            assert_eq!(accepted(a, d), expected, "{accepting} and {dialing}");
        }
    }

    #[test]
    fn an_exchange_is_bound_to_the_roles_and_the_hellos() {
        let dialing = || exchange("s", Speaker::Dialing, HELLOS);
        assert_eq!(accepted(dialing(), dialing()), (false, false));
        let elsewhere = exchange("s", Speaker::Accepting, Hellos { dialing: b"e", ..HELLOS });
        assert_eq!(accepted(elsewhere, dialing()), (false, false));
        for hellos in [Hellos { accepting: b"b", ..HELLOS }, Hellos { binding: b"b", ..HELLOS }] {
            assert_eq!(
                accepted(exchange("s", Speaker::Accepting, hellos), dialing()),
                (false, false)
            );
        }
    }

    /// A proof that followed from the secret and public values alone would allow offline guessing.
    #[test]
    fn a_proof_depends_on_a_private_random_value() {
        let shares = exchange("guess", Speaker::Accepting, HELLOS).shares();
        let prove = || exchange("s", Speaker::Dialing, HELLOS).finish(&shares).unwrap().0;
        assert_ne!(prove(), prove());
    }

    #[test]
    fn invalid_shares_are_rejected() {
        let (identity, no_point) = ([0; 32], [0xff; 32]);
        for shares in [vec![], vec![identity], vec![no_point]] {
            assert!(
                exchange("s", Speaker::Dialing, HELLOS).finish(&Proof::Shares(shares)).is_err()
            );
        }
    }
}
