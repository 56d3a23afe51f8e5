// The shards, grouped by the region that leads them.
import {badge, colour, copyable, count, html, muted, note, paxosctl, plural, regionName, show, showCard} from './dom.js';

// So many shards are shown for each leader: they are stops for the Tab key. The filter finds the others.
const shownMax = 24;

export function showShards({state, viewer, selected}) {
  const leaderOf = shard => state.regions.find(r => r.name === shard.leader && r.reachable)?.name ?? '';
  const matches = state.shards.filter(s => [s.name, ...s.schemas ?? []].some(name => name.toLowerCase().includes(selected.filter)));
  const group = leader => {
    const led = matches.filter(s => leaderOf(s) === leader);
    return led.length > 0 && html('div', {class: 'group', 'data-leader': leader},
      html('p', {}, leader ? regionName(state, leader) : badge('bad', 'no leader'), html('br', {}), muted(plural(led.length, 'shard'))),
      html('div', {class: 'chips'},
        led.slice(0, shownMax).map(s => html('button', {
          type: 'button', class: `chip ${leader ? colour(state, leader) : 'bad'}`, 'data-shard': s.name, 'aria-pressed': s.name === selected.shard,
        }, s.name, s.folded && muted(' folded'))),
        led.length > shownMax && muted(`and ${led.length - shownMax} more: search by name`)));
  };
  showCard('shards', state.shards.length > 1, matches.length === 0 ? note('No shard or schema has such a name.')
    : ['', ...state.regions.map(r => r.name)].map(group));

  const s = state.shards.find(s => s.name === selected.shard);
  if (!s) return show('shard');
  const candidates = state.could_lead.filter(name => name !== s.leader);
  const to = [selected.region, s.preferred, ...candidates].find(name => candidates.includes(name));
  show('shard', html('h3', {}, 'Shard ', s.name),
    note(s.schemas?.length ? `Schemas: ${s.schemas.join(', ')}. ` : 'All schemas that belong to no other shard. ', s.preferred && `Prefers ${s.preferred}. `,
      s.folded ? 'Its commits go through the log of main.' : `${state.source} has applied slot ${count(s.applied)} of ${count(s.chosen)}.`),
    copyable('Its regions', paxosctl(viewer, 'status', '--shard', s.name)),
    to && !s.folded && copyable(`Move it to ${to}`, paxosctl(viewer, 'leader transfer', '--shard', s.name, '--to', to)),
    s.name !== 'main' && (s.folded ? copyable('Give it its own log', paxosctl(viewer, 'shard unfold', s.name)) : copyable('Fold it into main', paxosctl(viewer, 'shard fold', s.name))));
}
