//! Rules about the servers' TLS certificates.

use moim_core::maps::VecMap;
use moim_tls::{Validity, format_time, rejection};

use super::list;
use crate::doctor::survey::Survey;
use crate::document::{Check, Finding, Tls};

const DAY_S: i64 = 24 * 60 * 60;

/// A certificate gets a warning when it has less time left than this.
const WARNING_S: i64 = 14 * DAY_S;

/// A short-lived certificate gets its warning only in this last part of its life. Automatic renewal
/// usually happens when a third is left.
const WARNING_PART: i64 = 4;

const RENEW: &str = "Replace the server's TLS files, for example with `moim certificate`. The server \
     reloads them without a restart (docs/operations/security.md#renew-certificates).";

/// The finding about a server with which the TLS handshake failed.
pub(super) fn failed_handshake(error: &str) -> Finding {
    let remedy = format!(
        "Check the TLS settings on both sides. If the server's certificate is at fault: {RENEW}"
    );
    Finding::critical(Check::Certificate, format!("TLS with the server failed: {error}."), remedy)
}

/// Reports certificates that have expired or will soon, and files that a server cannot reload.
pub(super) fn certificates(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (server, answer) in survey.answers() {
        let Some(process) = &answer.status.server else { continue };
        let Some(tls) = &process.tls else { continue };
        let reload = tls.reload_error.as_ref().map(|error| {
            let problem = format!(
                "The server keeps its previous TLS files, and could not start again: {error}."
            );
            Finding::warning(
                Check::Certificate,
                problem,
                "Correct the files. The server reads them every two seconds.",
            )
        });
        let found = expiry(tls, (process.time_ms / 1_000).cast_signed()).into_iter().chain(reload);
        findings.extend(found.map(|finding| finding.at(&server.address)));
    }
    findings
}

/// Reports certificates that another server would reject on a new connection. Open connections hide
/// this fault. The secret and the TLS mode need no such check, because only a restart changes them.
pub(super) fn mutual_trust(survey: &Survey) -> Vec<Finding> {
    let with_tls = || {
        survey.answers().filter_map(|(server, answer)| {
            let process = answer.status.server.as_ref()?;
            Some((&server.address, process.tls.as_ref()?, (process.time_ms / 1_000).cast_signed()))
        })
    };
    // Most servers have the same authorities, so each certificate is verified only a few times.
    let mut by_authorities = VecMap::<_, Vec<_>>::new();
    for (address, tls, _) in with_tls() {
        by_authorities.entry(&tls.authorities).or_default().push(address);
    }
    let mut findings = Vec::new();
    // The rule above reports a certificate that has expired.
    let valid = with_tls().filter(|(_, tls, now_s)| validity(tls).problem(*now_s).is_none());
    for (address, tls, now_s) in valid {
        let mut by_reason = VecMap::<_, Vec<&String>>::new();
        for (authorities, servers) in &by_authorities {
            if let Some(reason) = rejection(&tls.chain, authorities, now_s) {
                let others = servers.iter().copied().filter(|other| *other != address);
                by_reason.entry(reason).or_default().extend(others);
            }
        }
        for (reason, others) in by_reason.into_iter().filter(|(_, others)| !others.is_empty()) {
            let problem = format!(
                "A new peer connection to {} would fail, because this server's certificate {reason}.",
                list(others)
            );
            let remedy = "Before any server restarts, add the authorities of all servers' certificates to the CA \
                 file of every server (docs/operations/security.md#renew-certificates).";
            findings.push(Finding::critical(Check::Certificate, problem, remedy).at(address));
        }
    }
    findings
}

fn validity(tls: &Tls) -> Validity {
    Validity { from_s: tls.valid_from_s, until_s: tls.expires_s }
}

fn expiry(tls: &Tls, now_s: i64) -> Option<Finding> {
    let validity = validity(tls);
    if let Some(problem) = validity.problem(now_s) {
        let problem = format!(
            "The server's certificate, or its authority, {problem}. New TLS connections of clients and nodes fail."
        );
        return Some(Finding::critical(Check::Certificate, problem, RENEW));
    }
    let lifetime_s = validity.until_s.saturating_sub(validity.from_s);
    let is_near = validity.until_s - now_s < WARNING_S.min(lifetime_s / WARNING_PART);
    let problem = format!(
        "The server's certificate, or its authority, expires on {}.",
        format_time(tls.expires_s)
    );
    is_near.then(|| Finding::warning(Check::Certificate, problem, RENEW))
}
