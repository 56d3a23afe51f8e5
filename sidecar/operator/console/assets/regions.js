// The regions: as a map, as a table, their round trips, and what they are busy with.
import {badge, colour, copyable, count, duration, html, moment, muted, note, paxosctl, plural, regionName, show, showCard, svg, table} from './dom.js';
import {writer} from './overview.js';

const joining = r => r.standing === 'joining';
const hasDatabase = r => r.kind !== 'witness' && r.kind !== 'gateway';
const tone = (state, r) => joining(r) ? 'warn' : !r.reachable || !r.healthy ? 'bad' : state.unwell.includes(r.name) ? 'warn' : 'good';
const cutOff = (state, r) => state.cut_off.includes(r.name);
const outOfService = r => r.health_codes.includes('out_of_service');
const roundTrip = (trips, a, b) => trips[a]?.[b] ?? trips[b]?.[a];

// ailment says in a few words why a region does not work, and is null if it does.
const ailment = (state, r) => joining(r) ? 'joining' : cutOff(state, r) ? 'cut off' : !r.reachable ? 'no answer'
  : outOfService(r) ? 'out of service' : !r.healthy ? 'not healthy' : null;

export function showRegions(page) {
  showMap(page);
  showTable(page);
  showActions(page);
  showMatrix(page);
  showLinks(page);
  showWork(page);
}

function showMap({state, trips, viewer}) {
  const leader = writer(state);
  const placed = state.regions.map((region, i) => {
    const angle = 2 * Math.PI * i / state.regions.length;
    return {region, x: 240 + 165 * Math.sin(angle), y: 172 - 124 * Math.cos(angle)};
  });
  const from = placed.find(p => p.region === leader);
  const others = from ? placed.filter(p => p !== from) : [];
  const edge = (a, b, style) => svg('line', {class: style, x1: a.x, y1: a.y, x2: b.x, y2: b.y});
  const label = to => {
    const took = to.region.reachable ? roundTrip(trips, leader.name, to.region.name) : null;
    const along = Math.max(0.5, 1 - 72 / Math.hypot(to.x - from.x, to.y - from.y));
    return took != null && svg('g', {class: 'label', transform: `translate(${from.x + along * (to.x - from.x)} ${from.y + along * (to.y - from.y)})`},
      svg('rect', {x: -28, y: -10, width: 56, height: 20, rx: 10}), svg('text', {y: 4}, duration(took)));
  };
  const node = ({region, x, y}) => svg('g', {
    class: `node ${colour(state, region.name)} ${region === leader ? 'leads' : ''} ${!region.reachable ? 'down' : region.healthy ? '' : 'bad'}`, transform: `translate(${x} ${y})`},
    svg('circle', {class: 'halo', r: 30}), svg('circle', {r: 23}),
    svg('text', {y: 5}, region.name.length <= 4 ? region.name : region.name.slice(0, 2)),
    svg('text', {class: 'caption', y: y < 120 ? -35 : 45}, [region.name.length > 4 && region.name, viewer.places?.[region.name],
      region === leader && 'leader', ailment(state, region)].filter(Boolean).join(' · ')));
  show('map', svg('svg', {class: 'map', viewBox: '0 0 480 350', role: 'img', 'aria-label': 'The regions. The tables have the same figures.'},
    svg('g', {}, placed.flatMap((a, i) => placed.slice(i + 1).map(b => edge(a, b, 'mesh')))),
    svg('g', {}, others.map(to => edge(from, to, to.region.reachable ? `link ${colour(state, leader.name)}` : 'link down'))),
    svg('g', {}, others.map(label)),
    svg('g', {}, placed.map(node))));
}

function showTable({state, selected}) {
  show('regions', table(['Region', 'Role', 'Database', '#Lag', '#Commits/s', '#Median', 'Health'], state.regions.map(r => {
    const load = state.activity.regions[r.name];
    const replays = r.reachable && hasDatabase(r);
    return {
      'data-name': r.name,
      cells: [
        html('button', {type: 'button', class: 'choice', 'data-region': r.name, 'aria-pressed': r.name === selected.region}, regionName(state, r.name)),
        joining(r) ? badge('warn', 'joining') : !r.reachable ? badge('bad', cutOff(state, r) ? 'cut off' : 'unreachable') : r.role === 'leader' ? badge('accent', 'leader') : r.role,
        replays ? r.state : muted('–'),
        replays ? html('span', {title: plural(r.lag_slots, 'slot')}, duration(1000 * r.lag_seconds)) : muted('–'),
        load?.per_second ? count(load.per_second) : muted('–'),
        load?.p50_ms != null ? duration(load.p50_ms) : muted('–'),
        html('span', {class: `health ${tone(state, r)}`}, r.silent_since && `since ${moment(r.silent_since)}: `,
          cutOff(state, r) ? `its sidecar runs, but ${state.source} does not reach it` : r.health),
      ],
    };
  })));
}

// there is the viewer on a region's own machine, where paxosctl needs no flags.
const there = {program: 'paxosctl', flags: ''};

function showActions({state, viewer, selected}) {
  const r = state.regions.find(r => r.name === selected.region);
  if (!r) return show('actions', note('Choose a region to see its commands.'));
  const replica = r.reachable && hasDatabase(r) && r.role !== 'leader';
  const [label, command] = cutOff(state, r) ? ['Reconnect it', 'dev heal'] : r.reachable ? ['Kill it', 'dev kill'] : ['Start it', 'dev start'];
  show('actions', html('h3', {}, 'Commands for ', r.name),
    replica && state.could_lead.includes(r.name) && copyable('Make it the leader', paxosctl(viewer, 'leader transfer', '--to', r.name)),
    r.role === 'leader' && r.reachable && copyable('Compare all regions', paxosctl(viewer, 'verify')),
    replica && !outOfService(r) && copyable(viewer.sandbox ? 'Seed it again' : 'Seed it (run there)', paxosctl(viewer.sandbox ? viewer : there, 'replay seed', '--region', r.name)),
    viewer.sandbox && copyable(label, paxosctl(viewer, command, r.name)),
    (!viewer.sandbox || outOfService(r)) && copyable('Find its problems', paxosctl(viewer, 'doctor')));
}

function showMatrix({state, trips}) {
  const names = state.regions.map(r => r.name);
  const longest = Math.max(50, ...Object.values(trips).flatMap(Object.values));
  const cell = (from, to) => {
    const took = from.reachable && to.reachable ? trips[from.name]?.[to.name] : null;
    return took == null ? muted(from === to ? '' : '–') : html('span', {class: `heat heat${Math.ceil(4 * took / longest)}`}, count(took));
  };
  document.getElementById('matrix').classList.toggle('crowded', names.join('').length > 36);
  show('matrix', table(['From', ...names.map(name => `#${name}`)],
    state.regions.map(from => ({cells: [regionName(state, from.name), ...state.regions.map(to => cell(from, to))]}))));
}

function showLinks({state, links}) {
  const leader = writer(state)?.name;
  const down = name => state.regions.some(r => r.name === name && !r.reachable && !joining(r));
  const trouble = link => link.drops_large_packets ? badge('bad', 'drops large packets') : link.full ? badge('warn', 'full') : null;
  const rows = Object.entries(links).flatMap(([from, all]) => Object.entries(all)
    .filter(([, link]) => from === leader || link.loss > 0 || trouble(link))
    .map(([to, link]) => ({cells: [regionName(state, from), regionName(state, to), (link.bytes_per_second * 8 / 1e6).toFixed(1),
      link.loss > 0 ? `${(100 * link.loss).toFixed(1)} %` : muted('–'),
      down(to) ? badge('bad', 'down') : trouble(link) ?? html('span', {class: 'muted', title: link.algorithm && `congestion control: ${link.algorithm}`}, 'ok')]})));
  show('links', table(['From', 'To', '#Mbit/s', '#Lost', 'State'], rows));
}

function showWork({state, viewer}) {
  const item = (title, ...content) => html('div', {class: 'item'}, html('p', {}, title), content);
  const items = [];
  for (const r of state.regions.filter(r => r.reachable || joining(r))) {
    const work = r.health_codes.includes('seeding') ? 'seeding' : r.state; // a region that is seeded on request follows meanwhile
    if (work === 'seeding' || work === 'repairing') {
      items.push(item([regionName(state, r.name), ' ', badge('warn', work)],
        html('progress', {max: 100, value: r.health.match(/(\d+) % of the data/)?.[1], 'aria-label': `${r.name} is ${work}`}), note(r.health)));
    }
    for (const build of r.index_builds ?? []) {
      if (build.state === 'given_up') {
        items.push(item([regionName(state, r.name), ' has given up building index ', html('code', {}, build.index)],
          note('Its log says why. It will build the index after the leader, and apply nothing else meanwhile.')));
        continue;
      }
      const complete = build.state === 'complete';
      items.push(item([regionName(state, r.name), complete ? ' has built index ' : ' builds index ', html('code', {}, build.index)],
        html('progress', {max: 100, value: complete ? 100 : build.percent, 'aria-label': `${r.name} builds index ${build.index}`}), note(complete ? 'It waits for the leader.' : build.phase ?? '')));
    }
    if (r.unapplied) {
      items.push(item([regionName(state, r.name), ' could not apply an entry'], note(r.unapplied), copyable('On its machine', paxosctl(viewer.sandbox ? viewer : there, 'replay list'))));
    }
    if (r.discarded) items.push(item([regionName(state, r.name), ' discarded transactions that no other region had'], html('code', {}, r.discarded)));
  }
  const {feed} = state;
  const behind = feed && Math.max(feed.chosen - feed.published, 0);
  showCard('work', items.length > 0 || feed, items,
    !feed ? null
    : !feed.known ? item(['Change feed of main ', badge('warn', 'position not known')])
    : item(['Change feed of main: published up to slot ', count(feed.published), muted(behind ? `, ${plural(behind, 'slot')} behind` : ', up to date')],
      html('progress', {max: Math.max(feed.chosen, 1), value: feed.published, 'aria-label': 'Slots published'})));
}
