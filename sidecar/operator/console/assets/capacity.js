// What can run out in each region, and what has happened to the regions.
import {bytes, html, moment, muted, note, plural, regionName, show, table} from './dom.js';

const day = 86400; // seconds

// judged shows a text in the tone for what is left, by the limits of a warning and of an error.
const judged = (text, left, warn, bad) => html('span', {class: left < bad ? 'bad' : left < warn ? 'warn' : null}, text);

// A field that is zero is missing.
const disk = d => d?.size ? judged(`${bytes(d.free ?? 0)} of ${bytes(d.size)}`, (d.free ?? 0) / d.size, 0.15, 0.05) : muted('–');

function certificate(expires) {
  if (!expires) return muted('–');
  const days = Math.floor((expires - Date.now() / 1000) / day);
  return judged(days < 0 ? 'expired' : plural(days, 'day'), days, 30, 7);
}

export function showCapacity({state, capacity}) {
  if (!capacity) return show('capacity', note('Asking…'));
  show('capacity', table(['Region', '#Free for PostgreSQL', '#Free for the log', '#Log', '#Certificate'], state.regions.map(r => {
    const {server_disk, log_disk, log_bytes = 0, log_bytes_max, certificate_expires} = capacity[r.name] ?? {};
    const log = log_bytes_max ? judged(`${bytes(log_bytes)} of ${bytes(log_bytes_max)}`, 1 - log_bytes / log_bytes_max, 0.5, 0.1) : muted('–');
    return {'data-name': r.name, cells: [regionName(state, r.name), disk(server_disk), disk(log_disk), log, certificate(certificate_expires)]};
  })), state.regions.flatMap(r => (capacity[r.name]?.unknown ?? []).map(why => note(`${r.name}: ${why}`))));
}

export function showEvents({state}) {
  show('events', state.events.toReversed().map(e => html('p', {}, muted(moment(e.time)), ' ', e.text)), note(`As ${state.source} has seen them since its sidecar started.`));
}
