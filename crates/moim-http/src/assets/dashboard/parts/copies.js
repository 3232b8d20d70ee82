// Sums up the live copies of a group of namespaces.

import { number } from "../core/format.js";
import { text } from "../text/index.js";

/**
 * @param {CopyCounts} counts
 * @returns {{ fewest: number, value: string, detail: string, tone: Tone }}
 */
export function describeCopies(counts) {
  const words = text().tiles;
  const fewest = counts.by_copies.findIndex((partitions) => partitions > 0);
  const value = text().outOf(number(fewest), number(counts.copies_wanted));
  if (counts.without_copy > 0)
    return { fewest, value, detail: words.withoutCopy(number(counts.without_copy)), tone: "bad" };
  if (counts.lacking > 0) return { fewest, value, detail: words.lacking(number(counts.lacking)), tone: "warn" };
  return { fewest, value, detail: words.allPartitions, tone: "good" };
}
