// Compares the replicas of a key.

/** @typedef {"current" | "behind" | "concurrent" | "unknown"} Standing */

/** @param {Replica} replica */
export function liveVersions(replica) {
  return (replica.versions ?? []).filter((version) => version.state === "value");
}

/**
 * Whether a replica has a version vector. In an `lww` namespace it has one timestamp instead.
 * @param {Replica} replica
 */
export function hasVector(replica) {
  return replica.clock !== undefined && !("time" in replica.clock);
}

/**
 * Splits a dot, such as `00a1-3f.0-7`, into the writer's entry in a version vector and the write's number.
 * @param {string} dot
 */
export function splitDot(dot) {
  const at = dot.lastIndexOf("-");
  return { actor: dot.slice(0, at), counter: dot.slice(at + 1) };
}

/**
 * Whether two replicas would return the same values. One of them may have reclaimed a deletion already.
 * @param {Replica} a
 * @param {Replica} b
 */
export function agree(a, b) {
  const values = (/** @type {Replica} */ it) => String(liveVersions(it).map(({ dot, version }) => `${dot} ${version}`));
  return values(a) === values(b);
}

/**
 * Whether `a` has seen a write that `b` has not. This also orders timestamps, which are vectors with one entry.
 * @param {Replica} a
 * @param {Replica} b
 */
function knowsMore(a, b) {
  return Object.entries(a.clock ?? {}).some(([actor, counter]) => BigInt(counter) > BigInt(b.clock?.[actor] ?? 0));
}

/**
 * @param {Replica} replica
 * @param {Replica[]} all
 * @returns {Standing}
 */
export function standingOf(replica, all) {
  if (replica.state === "unknown") return "unknown";
  const different = all.filter((other) => other.state !== "unknown" && !agree(replica, other));
  const unseen = different.filter((other) => knowsMore(other, replica) || !knowsMore(replica, other));
  if (unseen.length === 0) return "current";
  return unseen.some((other) => knowsMore(other, replica) && !knowsMore(replica, other)) ? "behind" : "concurrent";
}

/**
 * Returns the values that a read of all replicas would return, each with the nodes that hold it. A value is
 * superseded if a replica has seen its write and no longer holds it.
 * @param {Replica[]} replicas
 */
export function siblingsOf(replicas) {
  const withVectors = replicas.filter(hasVector);
  const holds = (/** @type {Replica} */ replica, /** @type {string} */ dot) =>
    liveVersions(replica).some((it) => it.dot === dot);
  const isSuperseded = (/** @type {Version} */ { dot }) => {
    const { actor, counter } = splitDot(dot);
    return withVectors.some(
      (replica) => BigInt(replica.clock?.[actor] ?? 0) >= BigInt(counter) && !holds(replica, dot),
    );
  };
  const versions = new Map(withVectors.flatMap(liveVersions).map((version) => [version.dot, version]));
  return [...versions.values()]
    .filter((version) => !isSuperseded(version))
    .sort((a, b) => a.written_ms - b.written_ms)
    .map((version) => ({ version, holders: withVectors.filter((it) => holds(it, version.dot)).map((it) => it.node) }));
}

/**
 * Tells apart the vector entries of one node, as `moim ring` does. Returns a suffix such as `/2`, or an empty string if
 * the node has only one entry.
 * @param {string} actor
 * @param {Replica[]} replicas
 */
export function entrySuffix(actor, replicas) {
  const all = new Set(replicas.flatMap(({ clock = {} }) => Object.keys(clock)));
  const ofNode = [...all].filter((other) => other.split("-")[0] === actor.split("-")[0]).sort();
  return ofNode.length > 1 ? `/${ofNode.indexOf(actor) + 1}` : "";
}
