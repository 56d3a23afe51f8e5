// Backups, the cluster's replication slots, and what operators have done.
import {badge, bytes, copyable, count, duration, html, moment, muted, note, paxosctl, plural, show, showCard, table} from './dom.js';

const item = (...content) => html('p', {class: 'item'}, content);

export function showServices({viewer, services}) {
  if (!services || services.error) {
    for (const id of ['backups', 'slots', 'history']) show(id, note(services ? `Not known: ${services.error}` : 'Asking…'));
    return;
  }
  show('backups', backups(viewer, services));
  showCard('slots', services.slots.length > 0 || services.slots_error, services.slots_error ? note(`Not known: ${services.slots_error}`) : slots(viewer, services));
  show('history', history(viewer, services));
}

function backups(viewer, {backups: b, backups_error}) {
  if (backups_error) return note(`Not known: ${backups_error}`);
  if (!b) return item(badge('warn', 'off'), ' A mistaken DELETE cannot be taken back. ',
    viewer.sandbox ? 'A sandbox needs dev up --backup.' : 'Name a store under backup: in region.yaml.');
  const periods = b.restorable ?? [];
  return [
    periods.length === 0 && item(badge('bad', 'No moment can be restored')),
    periods.map(p => item(badge('good', b.verified ? 'restorable' : 'covered'), ` from ${moment(p.from)} to ${moment(p.to)}`)),
    item(`${plural(b.images, 'image')} of ${bytes(b.image_bytes)} in all. The archive is ${duration(1000 * b.lag_seconds)} behind. `,
      b.verified ? `A restore was verified on ${moment(b.verified)}.` : 'No restore was verified.'),
    b.imaging && html('div', {class: 'item'}, `Region ${b.imaging} is storing an image.`, html('progress', {'aria-label': 'An image is being stored'})),
    (b.problems ?? []).map(p => html('div', {class: 'item'}, html('p', {}, badge('warn', 'problem'), ' ', p.problem), p.fix && copyable('', p.fix))),
    copyable('Take an image', paxosctl(viewer, 'backup now')),
  ];
}

function slots(viewer, {slots}) {
  const tone = state => ({ok: 'good', lost: 'bad'})[state] ?? 'warn';
  return [
    html('div', {class: 'scroll'}, table(['Slot', 'Role', 'Shard', 'Consumer', '#Entries behind', '#Keeps', 'State'], slots.map(s => ({
      'data-slot': s.name,
      cells: [s.name, s.role, s.shard, s.active ? 'connected' : muted(s.active == null ? 'not known' : 'away'), count(s.behind), bytes(s.kept_bytes), badge(tone(s.state), s.state)],
    })))),
    slots.filter(s => s.state === 'lost' || s.state === 'at risk').map(s => copyable('Give it up', paxosctl(viewer, 'slot drop', s.name))),
  ];
}

function history(viewer, {history}) {
  if (!history) return note('Not known: this sidecar has stopped.');
  const tone = outcome => ({done: 'good', failed: 'bad'})[outcome] ?? 'warn';
  const who = act => act.name || act.role ? `certificate of ${act.name || act.role}` : act.client;
  return [
    history.length === 0 && item(muted('No command has changed the cluster.')),
    history.toReversed().map(act => html('div', {class: 'item'},
      html('p', {}, badge(tone(act.outcome), act.outcome), ' ', html('code', {}, act.command || act.call)),
      note([moment(act.time), who(act), act.reason, act.error].filter(Boolean).join(' · ')))),
    history.length > 0 && copyable('All of it', paxosctl(viewer, 'history')),
  ];
}
