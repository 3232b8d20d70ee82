// Schedules the drawing of the page. Browsers give a hidden page no frames, so it is not drawn and polls nothing.

let draw = () => {};
let isScheduled = false;

/** @param {() => void} callback */
export function onRedraw(callback) {
  draw = callback;
}

/** Draws the page before the next frame. */
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    draw();
  });
}
