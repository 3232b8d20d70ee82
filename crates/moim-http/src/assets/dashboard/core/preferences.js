// The language and the colour theme. They follow the browser until the user chooses.

import { redraw } from "./redraw.js";

/** @type {Record<string, string | null>} */
const chosen = {
  language: new URLSearchParams(location.search).get("lang") ?? stored("language"),
  theme: stored("theme"),
};

/** @param {string} name */
function stored(name) {
  try {
    return localStorage.getItem(name);
  } catch {
    return null;
  }
}

/**
 * @param {"language" | "theme"} name
 * @param {string} value
 */
export function choose(name, value) {
  chosen[name] = value;
  if (name === "language" && location.search) {
    // Otherwise a reload would return to the language in the address.
    const url = new URL(document.URL);
    url.searchParams.delete("lang");
    history.replaceState(null, "", url);
  }
  try {
    localStorage.setItem(name, value);
  } catch {
    // The browser forbids storage, so the choice lasts until the page is closed.
  }
  redraw();
}

/** @returns {"en" | "ko"} */
export function language() {
  return /^ko\b/.test(chosen.language ?? navigator.language) ? "ko" : "en";
}

/** @returns {"light" | "dark"} */
export function theme() {
  const isDark = chosen.theme ? chosen.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  return isDark ? "dark" : "light";
}

export function applyPreferences() {
  const root = document.documentElement;
  if (root.lang !== language()) root.lang = language();
  if (root.dataset.theme !== theme()) root.dataset.theme = theme();
}
