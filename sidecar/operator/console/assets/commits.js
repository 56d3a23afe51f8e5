// Recent commits, and the waterfall of the one that is chosen.
import {copyable, duration, html, muted, note, paxosctl, regionName, show, svg, table} from './dom.js';

export function showCommits({state, selected, commits: {at, paused, ...lists}}) {
  const commits = lists[selected.list], held = performance.now() - at;
  show('commits', commits.length === 0 ? note('No commit in the last minute.')
    : table(['Slot', 'Shard', 'Region', '#Latency', '#Age'], commits.map(c => ({
      cells: [
        html('button', {type: 'button', class: 'choice', 'data-commit': `${c.shard}/${c.slot}`, 'aria-pressed': `${c.shard}/${c.slot}` === selected.commit}, c.slot),
        html('span', {class: 'name'}, c.shard), regionName(state, c.region), duration(c.latency_ms), muted(`${Math.round((c.age_ms + held) / 1000)} s`),
      ],
    }))), paused && note('Paused while the mouse or the keyboard is on the list.'));
}

const stages = {server: 'PostgreSQL flushes and decodes', capture: 'capture', quorum: 'wait for a quorum', release: 'wait to be confirmed', network: 'network', flush: 'flush', replay: 'replay'};

// spans returns a lane's intervals as [stage, from, to]. origin has the moments of the region
// where the transaction committed.
function spans(at, origin) {
  const all = at === origin
    ? [['server', at.committed, at.received], ['capture', at.received, at.proposed ?? at.captured], ['quorum', at.proposed ?? at.captured, at.chosen],
      ['release', at.chosen, at.confirmed], ['flush', at.proposed, at.flushed]]
    : [['network', origin.proposed, at.accepted], ['replay', at.flushed, at.applied], ['flush', at.accepted, at.flushed]];
  return all.filter(([, from, to]) => from != null && to != null);
}

function traceOf(viewer, id) {
  return !id ? muted('not traced')
    : viewer.jaeger ? html('a', {href: `${viewer.jaeger}/trace/${encodeURIComponent(id)}`, target: '_blank', rel: 'noreferrer'}, 'Open in Jaeger')
    : muted('trace ', html('code', {}, id));
}

// transactionOf describes a transaction by what is known of it.
function transactionOf({xid, database, rows, bytes}) {
  return `transaction ${xid}${database ? ` in ${database}` : ''}${bytes > 0 ? `, ${rows} ${rows === 1 ? 'row' : 'rows'}, ${bytes} bytes` : ''}`;
}

// causeOf says how long the client waited, and for what most of the time.
function causeOf({ms, cause_ms, description, region, behind}) {
  const cause = description ? ` For ${duration(cause_ms)}, ${description}${region ? ` (${region})` : ''}${behind ? `: ${transactionOf(behind)}` : ''}.` : '';
  return html('p', {class: 'cause'}, `COMMIT waited ${duration(ms)}.${cause}`);
}

export function showWaterfall({state, viewer, waterfall: w}) {
  if (!w) return show('waterfall', note('Choose a commit to see where its time went.'));
  if (w.error) return show('waterfall', note(w.error));
  const origin = w.lanes.find(lane => lane.region === w.region)?.moments ?? {};
  const lanes = w.lanes.toSorted((a, b) => (b.moments === origin) - (a.moments === origin) || (a.moments.flushed ?? 1e9) - (b.moments.flushed ?? 1e9));
  const end = Math.max(0.001, ...lanes.flatMap(lane => Object.values(lane.moments)));
  const percent = ms => `${100 * ms / end}%`;
  const returned = lanes.find(lane => lane.moments.answered != null)?.moments.answered ?? origin.returned ?? origin.confirmed;
  const marker = () => returned != null && svg('line', {class: 'returned', x1: percent(returned), x2: percent(returned), y1: 0, y2: '100%'});
  const row = lane => {
    const at = lane.moments;
    const summary = at === origin ? `returned ${duration(at.returned ?? at.confirmed)}`
      : `on disk ${duration(at.flushed)}${lane.witness ? '' : `, applied ${duration(at.applied)}`}`;
    return [
      regionName(state, lane.region),
      Object.keys(at).length === 0 ? muted(lane.unanswered || 'does not remember this commit')
        : svg('svg', {class: 'lane', 'aria-hidden': true}, spans(at, origin).map(([stage, from, to]) =>
          svg('rect', {class: stage, x: percent(from), width: percent(Math.max(to - from, end / 200)), y: 8, height: 14, rx: 2},
            svg('title', {}, `${stages[stage]}: ${duration(Math.max(to - from, 0))}`))), marker()),
      html('span', {class: 'muted summary', title: lane.error_ms ? `± ${duration(lane.error_ms)} between the clocks` : null}, Object.keys(at).length > 0 && summary),
    ];
  };
  show('waterfall',
    html('p', {class: 'axis lead'}, html('span', {}, `Slot ${w.slot} of ${w.shard}`, w.xid > 0 && muted(`, ${transactionOf(w)}`)), traceOf(viewer, w.trace_id)),
    w.wait && causeOf(w.wait),
    html('div', {class: 'lanes'}, lanes.map(row), html('span', {}), html('p', {class: 'axis'}, muted('0'), muted(duration(end / 2)), muted(duration(end)))),
    html('p', {class: 'legend'}, Object.entries({...stages, returned: 'COMMIT returns'}).map(([stage, text]) => html('span', {class: stage}, text))),
    copyable('', paxosctl(viewer, 'trace', '--shard', w.shard, w.slot)));
}
