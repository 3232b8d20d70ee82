// Reads documents from this server's HTTP API.

import { redraw } from "./redraw.js";

/** A server may wait for its own shards and for other servers before it answers. */
const TIMEOUT_MS = 30_000;

/** The most requests of views at a time. Browsers allow six connections to a server, and the live stream uses one. */
const PARALLEL_MAX = 3;

/** The pauses before a failed request is repeated. The server logs denials, so those are repeated less often. */
export const RETRY_MS = 3000;
const DENIAL_RETRY_MS = 10_000;

/** A failed request. The status is 0 if there was no response. */
export class Problem extends Error {
  /**
   * @param {number} status
   * @param {string} detail
   */
  constructor(status, detail) {
    super(detail);
    this.status = status;
  }

  get isDenial() {
    return this.status === 401 || this.status === 403;
  }

  /** The pause before the request is repeated. */
  get retryMs() {
    return this.isDenial ? DENIAL_RETRY_MS : RETRY_MS;
  }
}

/**
 * Browsers reject a relative address if the page's own address contains a password.
 * @param {string} path
 */
export function urlOf(path) {
  return location.origin + path;
}

/**
 * @param {string} path
 * @returns {Promise<{ data?: any, problem?: Problem }>}
 */
export async function request(path) {
  try {
    const response = await fetch(urlOf(path), { signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (response.ok) return { data: await response.json() };
    const body = await response.json().catch(() => ({}));
    return { problem: new Problem(response.status, body.detail ?? `${response.status} ${response.statusText}`) };
  } catch {
    return { problem: new Problem(0, "") };
  }
}

/**
 * The latest result of a request. Both fields are absent until the first response.
 * @template T
 * @typedef {{ data?: T, problem?: Problem }} Resource
 */

/** @type {Map<string, { result: Resource<any>, dueAt: number, revision: string, isUsed: boolean }>} */
const resources = new Map();
let running = 0;

/**
 * Returns the latest result for a path, and requests a new one if it is old. A view calls this each time it is drawn.
 * A failed login is not repeated, because the browser would ask for the password each time.
 * @param {string} path
 * @param {number} maxAgeMs
 * @param {string} [revision] a new value causes a new request at once
 * @returns {Resource<any>}
 */
export function poll(path, maxAgeMs, revision = "") {
  const entry = resources.get(path) ?? { result: {}, dueAt: 0, revision, isUsed: true };
  resources.set(path, entry);
  entry.isUsed = true;
  const isRunning = entry.dueAt === Infinity;
  const isDue = performance.now() >= entry.dueAt || revision !== entry.revision;
  if (isDue && !isRunning && entry.result.problem?.status !== 401 && running < PARALLEL_MAX) {
    running += 1;
    Object.assign(entry, { dueAt: Infinity, revision });
    request(path).then((result) => {
      running -= 1;
      Object.assign(entry, { result, dueAt: performance.now() + (result.problem?.retryMs ?? maxAgeMs) });
      redraw();
    });
  }
  return entry.result;
}

/** Whether a view is waiting for a response. */
export function isLoading() {
  return running > 0;
}

/** Forgets the results that no view has asked for since the last call. */
export function dropUnusedResources() {
  for (const [path, entry] of resources) {
    if (!entry.isUsed) resources.delete(path);
    entry.isUsed = false;
  }
}
