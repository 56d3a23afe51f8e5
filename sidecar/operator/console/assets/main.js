// Asks the sidecar, keeps what the operator has chosen, and has the other modules draw it.
import {showCapacity, showEvents} from './capacity.js';
import {showCommits, showWaterfall} from './commits.js';
import {show} from './dom.js';
import {showFindings, situation} from './findings.js';
import {arrange} from './layout.js';
import {historySpan, showOverview} from './overview.js';
import {showRegions} from './regions.js';
import {showServices} from './services.js';
import {showShards} from './shards.js';

const page = {
  state: null, viewer: null, trips: {}, links: {}, doctor: null, services: null, capacity: null, waterfall: null, history: [],
  commits: null, pointing: false,
  selected: {region: null, shard: null, commit: null, list: 'newest', filter: ''},
};
const byId = id => document.getElementById(id);
const sleep = ms => new Promise(resolve => setTimeout(resolve, ms));

async function get(path) {
  const response = await fetch(`api/${path}`, {signal: AbortSignal.timeout(15000)});
  if (!response.ok) throw new Error((await response.text()).trim());
  return response.json();
}

function draw() {
  if (!page.state) return;
  showOverview(page);
  showRegions(page);
  showCapacity(page);
  showEvents(page);
  showCommits(page);
  showWaterfall(page);
  showFindings(page);
  showShards(page);
  showServices(page);
  arrange(Boolean(page.state.condition.severity));
}

// poll calls update while the page is visible: every so many ms, and soonest ms after an answer that the
// situation has outdated or for which update has returned true. One request is in flight at most.
async function poll(every, soonest, update) {
  for (;;) {
    const began = performance.now(), before = situation(page.state);
    const urgent = await update();
    const ended = performance.now();
    const due = () => performance.now() - began >= every || (urgent || situation(page.state) !== before) && performance.now() - ended >= soonest;
    do await sleep(50); while (document.hidden || !due());
  }
}

async function updateState() {
  try {
    page.viewer ??= await get('viewer');
    page.state = await get('state');
  } catch (error) {
    show('offline', page.state ? 'Not live: what you see is out of date. ' : '', `The last request has failed: ${error.message}. Trying again.`);
    show('source', 'not live');
    byId('offline').hidden = false;
    return sleep(1000);
  }
  byId('offline').hidden = true;
  const at = performance.now(), {per_second, p50_ms, p99_ms, newest} = page.state.activity;
  page.history = [...page.history.filter(sample => at - sample.at < historySpan), {at, per_second, p50_ms, p99_ms}];
  page.selected.region ??= page.state.regions.find(r => r.name !== page.state.leader)?.name;
  if (!page.selected.commit && newest.length > 0) chooseCommit(`${newest[0].shard}/${newest[0].slot}`);
  const paused = byId('commits').matches(':has(table)') && (page.pointing || byId('commits').matches(':has(:focus-visible)')); // rows hold still while one is being chosen
  page.commits = paused ? {...page.commits, paused} : {...page.state.activity, at, paused};
  draw();
}

// updateDoctor returns true while there are errors, because the cause of one may end without any change of the situation.
async function updateDoctor() {
  const of = situation(page.state);
  page.doctor = await get('doctor').then(findings => ({findings, of, at: new Date()}), error => ({error: error.message}));
  return page.doctor.findings?.some(f => f.severity === 'error') ?? true;
}

async function chooseCommit(commit) {
  const [shard, slot] = commit.split('/');
  page.selected.commit = commit;
  for (const button of byId('commits').querySelectorAll('button')) button.ariaPressed = button.dataset.commit === commit;
  for (let tries = 0; tries < 15; tries++) { // again for regions that have not applied it yet
    const waterfall = await get(`commit?${new URLSearchParams({shard, slot})}`).catch(error => ({error: error.message}));
    if (page.selected.commit !== commit) return;
    page.waterfall = waterfall;
    showWaterfall(page);
    if (waterfall.lanes?.every(lane => lane.region === waterfall.region || lane.witness || lane.unanswered || lane.moments.applied != null)) return;
    await sleep(1000);
  }
}

document.addEventListener('click', async event => {
  const button = event.target.closest('button');
  const {region, shard, commit, list, copy} = button?.dataset ?? {};
  if (commit) return chooseCommit(commit);
  if (copy) {
    button.textContent = await navigator.clipboard.writeText(copy).then(() => 'Copied', () => 'Refused');
    return;
  }
  if (region) page.selected.region = region;
  if (shard) page.selected.shard = shard === page.selected.shard ? null : shard;
  if (list) {
    page.selected.list = list;
    for (const other of button.parentElement.children) other.ariaPressed = other === button;
  }
  if (region || shard || list) draw();
});

// A finger does not count, because :hover stays where it has last touched.
byId('commits').addEventListener('pointerenter', event => { page.pointing = event.pointerType === 'mouse'; });
byId('commits').addEventListener('pointerleave', () => { page.pointing = false; });

byId('filter').addEventListener('input', event => {
  page.selected.filter = event.target.value.trim().toLowerCase();
  draw();
});

await updateState();
poll(500, 500, updateState);
poll(10000, 3000, async () => { page.trips = await get('round-trips').catch(() => ({})); });
poll(5000, 3000, async () => { page.links = await get('links').catch(() => ({})); });
poll(2000, 2000, async () => { page.services = await get('services').catch(error => ({error: error.message})); });
poll(30000, 5000, async () => { page.capacity = await get('capacity').catch(() => ({})); });
poll(30000, 3000, updateDoctor); // later than findingsMaxAge, or the same findings would come again
