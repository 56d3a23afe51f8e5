// The header, the cluster's condition, and the four figures below it.
import {badge, copyable, count, duration, html, moment, muted, note, plural, show, svg} from './dom.js';

export const historySpan = 60000; // ms that the charts cover

// writer returns the region that takes main's writes. A leader that others only remember is none.
export const writer = state => state.regions.find(r => r.name === state.leader && r.reachable && r.writable);

export function showOverview({state, viewer, history}) {
  const leader = writer(state);
  const unwell = state.unwell.length;
  const leaderless = state.shards.filter(s => !state.regions.some(r => r.name === s.leader && r.reachable)).length;
  document.title = `${leader ? '' : 'No leader · '}${state.cluster} · Quorate`;
  show('cluster', state.cluster);
  show('source', `live, as ${state.source} sees it`);
  show('verdict', !leader ? badge('bad', 'No leader known')
    : leader.comparison?.differ ? badge('bad', 'Regions differ')
    : leaderless ? badge('bad', `${plural(leaderless, 'shard')} without a leader`)
    : unwell ? badge('warn', `${plural(unwell, 'region')} ${unwell === 1 ? 'needs' : 'need'} attention`)
    : state.condition.severity ? badge('warn', state.condition.code === 'starting' ? 'Regions are starting' : 'The cluster needs attention')
    : badge('good', 'All regions healthy'));
  showCondition(state.condition, viewer);
  showDatabases(state.databases ?? []);
  showComparison((leader ?? state.regions.find(r => r.name === state.source))?.comparison ?? {});

  const {per_second, p50_ms, p99_ms, regions} = state.activity;
  const uncounted = state.regions.filter(r => r.reachable && !regions[r.name] && state.shards.some(s => s.leader === r.name));
  const answering = state.regions.filter(r => r.reachable).length;
  show('figures',
    figure('Leader', html('span', {id: 'leader', class: leader ? null : 'bad'}, leader?.name ?? 'none'), leader && viewer.places?.[leader.name],
      html('p', {}, muted(leader ? `Ballot ${leader.ballot}. A commit is on disk in ${plural(state.phase2_quorum, 'region')} before it returns.`
        : 'No region takes the writes of main.'))),
    figure('Can still lose', leader ? Math.max(state.may_fail, 0) : '–', leader && (state.may_fail === 1 ? 'region' : 'regions'),
      html('div', {class: 'pips'}, state.regions.map(r => html('i', {class: !r.reachable ? 'bad' : state.unwell.includes(r.name) ? 'warn' : 'good'}))),
      html('p', {}, muted(`${answering} of ${plural(state.regions.length, 'region')} answer.`))),
    figure('Commits a second', html('span', {id: 'rate'}, count(per_second)), uncounted.length > 0 && `without ${uncounted.map(r => r.name).join(', ')}`,
      chart(history, ['per_second'], count)),
    figure('Commit latency, median', duration(p50_ms), p99_ms != null && `p99 ${duration(p99_ms)}`,
      chart(history, ['p50_ms', 'p99_ms'], duration)));
}

function showDatabases([first, ...further]) {
  show('databases', first && note(further.length ? `Databases: ${first} (first), ${further.join(', ')}.` : `Database: ${first}.`));
}

function showComparison({equal_at, differ, note: more}) {
  show('comparison', note(differ && [badge('bad', 'regions differ'), ' '],
    equal_at ? `Everything was last found equal on ${moment(equal_at)}` : differ ? 'A difference was found' : 'The regions have not been compared in full yet', more ? `; ${more}.` : '.'));
}

function showCondition({severity, summary, next}, viewer) {
  const section = document.getElementById('condition');
  section.hidden = !severity;
  section.classList.toggle('bad', severity === 'error');
  section.classList.toggle('warn', severity !== 'error');
  const [headline, ...details] = summary.split(': ');
  const pasteable = next.replace(/^paxosctl (recover \w+|cluster show|\w+)/, (all, command) => next.includes('# on ') ? all : `${viewer.program} ${command}${viewer.flags}`);
  show('condition', severity && [
    html('strong', {}, headline), details.length > 0 && html('p', {}, details.join(': ')), copyable('Next', pasteable),
  ]);
}

const figure = (title, value, beside, ...below) => html('section', {},
  html('h2', {}, title), html('p', {class: 'figure'}, html('strong', {}, value), beside && muted(beside)), below);

// chart draws the first series filled and the second as a line. Missing samples leave a gap.
function chart(history, series, format) {
  const now = history.at(-1).at;
  const peak = Math.max(0, ...series.flatMap(name => history.map(sample => sample[name] ?? 0)));
  const point = (sample, name) => [100 - 100 * (now - sample.at) / historySpan, 39 - 37 * sample[name] / (peak || 1)];
  const runs = name => {
    const all = [[]];
    history.forEach((sample, i) => {
      if (sample[name] == null || sample.at - history[i - 1]?.at > 3000) all.push([]);
      if (sample[name] != null) all.at(-1).push(point(sample, name));
    });
    return all.filter(run => run.length > 1);
  };
  const line = run => `M${run.join('L')}`;
  return [
    svg('svg', {class: 'chart', viewBox: '0 0 100 40', preserveAspectRatio: 'none', 'aria-hidden': true},
      svg('path', {class: 'area', d: runs(series[0]).map(run => `${line(run)}V40H${run[0][0]}Z`).join('')}),
      series.map((name, i) => svg('path', {class: `line${i}`, d: runs(name).map(line).join('')}))),
    html('p', {class: 'axis'}, muted('last minute'), muted(`peak ${format(peak)}`)),
  ];
}
