// Numbers and times as people read them.

export const isKnown = (value) => value !== null && value !== undefined;
export const number = (value) => value.toLocaleString("en");
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const byName = new Intl.Collator(undefined, { numeric: true }).compare;

export function duration(seconds) {
  for (const [length, unit] of [[86400, "d"], [3600, "h"], [60, "min"]]) {
    if (seconds >= 2 * length) return `${Math.floor(seconds / length)} ${unit}`;
  }
  return `${Math.max(0, Math.floor(seconds))} s`;
}

export function size(bytes) {
  for (const [length, unit] of [[1e12, "TB"], [1e9, "GB"], [1e6, "MB"], [1e3, "kB"]]) {
    if (bytes >= length) return `${(bytes / length).toFixed(bytes < 10 * length ? 1 : 0)} ${unit}`;
  }
  return `${Math.round(bytes)} B`;
}

const OF_DAY = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });
const OF_YEAR = new Intl.DateTimeFormat(undefined, {
  month: "short",
  day: "numeric",
  hour: "2-digit",
  minute: "2-digit",
  hourCycle: "h23",
});

// In the viewer's time zone; with the date unless it is today.
export function moment(time) {
  const date = new Date(time);
  return (date.toDateString() === new Date().toDateString() ? OF_DAY : OF_YEAR).format(date);
}

// The worst first.
export const rank = (severity) => ({ down: 0, degraded: 1, warning: 2 })[severity] ?? 3;
