// Makes a double click count once. A button may have done its work before the second click, or given its place to another.

/* Milliseconds and pixels within which a click repeats the one before. Two taps need not count as a double click for the system. */
const REPEAT_TIME = 600;
const REPEAT_DISTANCE = 24;

let lastPress = null;  // the last click, if it has pressed a button or repeated such a click

/* A click that a key has made has no `detail`, and no place. */
function repeats(click, earlier) {
  if (click.detail > 1) return true;
  if (click.timeStamp - earlier.timeStamp > REPEAT_TIME) return false;
  if (!click.detail || !earlier.detail) return click.target === earlier.target;
  return Math.hypot(click.clientX - earlier.clientX, click.clientY - earlier.clientY) < REPEAT_DISTANCE;
}

/* Awaits `work`, and takes no click on the button meanwhile. A disabled button would lose the focus. */
async function resting(button, work) {
  button.ariaDisabled = "true";
  const result = await work;
  button.ariaDisabled = null;
  return result;
}

addEventListener("click", click => {
  const isRepeat = lastPress !== null && repeats(click, lastPress);
  lastPress = isRepeat || click.target.closest("button") ? click : null;
  if (!isRepeat && !click.target.closest("[aria-disabled]")) return;
  click.preventDefault();
  click.stopPropagation();
}, { capture: true });

addEventListener("keydown", key => {
  if (key.repeat && key.key === "Enter") key.preventDefault();
});
