// The findings of paxosctl doctor.
import {badge, copyable, html, moment, note, paxosctl, plain, show} from './dom.js';

export function showFindings({viewer, doctor}) {
  if (!doctor) return show('findings', note('Examining the regions…'));
  if (doctor.error) return show('findings', note(`The regions were not examined: ${doctor.error}`), copyable('', paxosctl(viewer, 'doctor')));
  const alike = Map.groupBy(doctor.findings, f => JSON.stringify([f.severity, f.problem, f.fix]));
  show('findings',
    alike.size === 0 && html('p', {class: 'item'}, badge('good', 'Nothing to do')),
    [...alike.values()].map(group => {
      const {severity, problem, fix} = group[0];
      const where = group.map(f => f.region).filter(Boolean).join(', ');
      return html('div', {class: 'item'},
        html('p', {}, badge(severity === 'error' ? 'bad' : 'warn', severity), ' ', where && html('strong', {}, where, ': '), plain(problem)),
        fix && (fix.startsWith('# ') ? note(fix.slice(2)) : copyable('', fix)));
    }),
    note(`Examined at ${moment(doctor.at)}. Run a fix on the machine of the region named, and SQL in its database.`));
}
