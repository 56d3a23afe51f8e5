// Builds and updates the page. Strings only ever become text nodes or attribute values.

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value != null) element.setAttribute(name, value);
  }
  element.append(...nodes(children));
  return element;
}

const nodes = children => children.flat(Infinity)
  .filter(child => child != null && child !== false && child !== '')
  .map(child => child instanceof Node ? child : new Text(child));

export const html = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);

// show makes children the content of the element with an id. It changes only what differs, so
// that focus, scroll position and selected text survive an update.
export function show(id, ...children) {
  patchChildren(document.getElementById(id), nodes(children));
}

// showCard is show for a card that is left out unless it is used.
export function showCard(id, used, ...children) {
  document.getElementById(id).closest('section').hidden = !used;
  show(id, children);
}

function patchChildren(parent, wanted) {
  const present = [...parent.childNodes];
  wanted.forEach((node, i) => present[i] ? patch(present[i], node) : parent.append(node));
  present.slice(wanted.length).forEach(node => node.remove());
}

function patch(present, wanted) {
  if (present.isEqualNode(wanted)) return;
  if (present.nodeName !== wanted.nodeName || present instanceof Text) return present.replaceWith(wanted);
  for (const name of present.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) present.removeAttribute(name);
  }
  for (const {name, value} of wanted.attributes) present.setAttribute(name, value);
  patchChildren(present, [...wanted.childNodes]);
}

export const muted = (...text) => html('span', {class: 'muted'}, text);
export const note = (...text) => html('p', {class: 'muted note'}, text);
export const badge = (tone, text) => html('span', {class: `badge ${tone}`}, text);

// table takes headings such as 'Region', or '#Lag' for a column of numbers.
export function table(headings, rows) {
  const cell = (tag, content, i) => html(tag, {class: headings[i].startsWith('#') ? 'number' : null, scope: tag === 'th' ? 'col' : null}, content);
  return html('table', {},
    html('thead', {}, html('tr', {}, headings.map((text, i) => cell('th', text.replace(/^#/, ''), i)))),
    html('tbody', {}, rows.map(({cells, ...attributes}) => html('tr', attributes, cells.map((content, i) => cell('td', content, i))))));
}

// unbroken keeps each word that has a hyphen in one piece, because a browser would break the line after the hyphen.
const unbroken = text => text.split(/(\s+)/).map(word => word.includes('-') ? html('span', {class: 'word'}, word) : word);

// copyable shows a command, and a button that copies it.
export const copyable = (label, command) => html('div', {class: 'command'},
  label && muted(label), html('code', {}, unbroken(command)),
  navigator.clipboard && html('button', {type: 'button', 'data-copy': command, 'aria-label': `Copy ${command}`}, 'Copy'));

// sandboxFlag picks --dir out of flags that are quoted for the shell. paxosctl dev refuses those that name a sidecar.
const sandboxFlag = flags => flags.match(/ (?:'[^']*'|\\.|[^ '\\])+/g)?.find(flag => flag.startsWith(' --dir=')) ?? '';

// paxosctl returns a command as the viewer types it.
export function paxosctl(viewer, command, ...args) {
  const quote = word => /^[\w./:,@%+=-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
  const flags = command.startsWith('dev ') ? sandboxFlag(viewer.flags) : viewer.flags;
  return [`${viewer.program} ${command}${flags}`, ...args.map(String).map(quote)].join(' ');
}

// regionName shows a region in its colour, which is the same all over the page.
export const colour = (state, name) => `c${state.regions.findIndex(r => r.name === name) % 7}`;
export const regionName = (state, name) => html('span', {class: `region ${colour(state, name)}`}, name);

export const moment = time => `${new Date(time).toISOString().slice(0, 19).replace('T', ' ')} UTC`;

export const count = n => n.toLocaleString('en', {maximumFractionDigits: n < 10 ? 1 : 0});
export const plural = (n, what) => `${count(n)} ${what}${n === 1 ? '' : 's'}`;

export function bytes(n) {
  const power = Math.min(Math.max(Math.floor(Math.log2(n) / 10), 1), 4);
  return `${count(n / 1024 ** power)} ${'KMGT'[power - 1]}iB`;
}

export function duration(ms) {
  if (ms == null) return '–';
  if (ms < 1000) return `${ms.toFixed(ms < 100 && ms > 0 ? 1 : 0)} ms`;
  return ms < 120000 ? `${(ms / 1000).toFixed(1)} s` : `${Math.round(ms / 60000)} min`;
}
