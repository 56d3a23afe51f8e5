// The findings of paxosctl doctor.
import {badge, copyable, html, moment, note, paxosctl, show} from './dom.js';

// situation sums up a state. When it changes, the other answers of the sidecar may be out of date.
// Of the roles only the leader's counts, because a region without a majority alternates between candidate and follower.
export const situation = state => state && JSON.stringify([state.source, state.condition.code, state.cut_off,
  state.regions.map(r => [r.reachable, r.role === 'leader', r.state, r.healthy, state.unwell.includes(r.name) && r.health_codes])]);

// lasts reports whether a state still has the cause of a finding, as far as a state can show that.
function lasts(finding, state) {
  if (finding.check === 'quorum') return false;
  const region = state.regions.find(r => r.name === finding.region);
  return !finding.code || !region || region.health_codes.includes(finding.code) || state.cut_off.includes(region.name);
}

export function showFindings({state, viewer, doctor}) {
  if (!doctor) return show('findings', note('Examining the regions…'));
  if (doctor.error) return show('findings', note(`The regions were not examined: ${doctor.error}`), copyable('', paxosctl(viewer, 'doctor')));
  const current = doctor.of === situation(state);
  const alike = Map.groupBy(doctor.findings.filter(f => current || lasts(f, state)), f => JSON.stringify([f.severity, f.problem, f.fix]));
  show('findings',
    alike.size === 0 && current && html('p', {class: 'item'}, badge('good', 'Nothing to do')),
    [...alike.values()].map(group => {
      const {severity, problem, fix} = group[0];
      const where = group.map(f => f.region).filter(Boolean).join(', ');
      return html('div', {class: 'item'},
        html('p', {}, badge(severity === 'error' ? 'bad' : 'warn', severity), ' ', where && html('strong', {}, where, ': '), problem),
        fix && (fix.startsWith('# ') ? note(fix.slice(2)) : copyable('', fix)));
    }),
    note(current ? `Examined at ${moment(doctor.at)}.` : 'The cluster has changed. Examining the regions again…',
      ' Run a fix on the machine of the region named, and SQL in its database.'));
}
