// Starts the console: checks the session, then shows the page that the URL names.

import { loadSession, logOut, session } from './lib/api.js';
import { h } from './lib/dom.js';
import { currentRoute, href } from './lib/route.js';
import { sampleStats } from './lib/stats.js';
import { button, errorNotice, notice, pageHeader } from './lib/ui.js';
import { auditPage } from './pages/audit.js';
import { clusterPage } from './pages/cluster.js';
import { deadLetterPage } from './pages/dead-letter.js';
import { deadLettersPage } from './pages/dead-letters.js';
import { delayedPage } from './pages/delayed.js';
import { executionPage } from './pages/execution.js';
import { executionsPage } from './pages/executions.js';
import { loginPage } from './pages/login.js';
import { messagePage } from './pages/message.js';
import { overviewPage } from './pages/overview.js';
import { queuePage } from './pages/queue.js';
import { queuesPage } from './pages/queues.js';
import { schedulesPage } from './pages/schedules.js';
import { taskPage, tasksPage } from './pages/tasks.js';
import { topicsPage } from './pages/topics.js';
import { workersPage } from './pages/workers.js';
import { shell } from './shell.js';

// A page is a function of {id, query, signal} that returns nodes. The signal aborts when the user leaves.
// `list` serves #/PATH and `item` serves #/PATH/ID. Pressing g and then `key` opens the list.
// An operator that is restricted to applications can use only the pages with `perApplication`.
const routes = [
  { path: '', title: 'Overview', symbol: 'overview', key: 'o', list: overviewPage },
  { path: 'queues', title: 'Queues', symbol: 'queues', key: 'q', group: 'Messages', list: queuesPage, item: queuePage, perApplication: true },
  { path: 'topics', title: 'Topics', symbol: 'topics', key: 't', list: topicsPage },
  { path: 'executions', title: 'Executions', symbol: 'executions', key: 'e', list: executionsPage, item: executionPage, perApplication: true },
  { path: 'delayed', title: 'Delayed', symbol: 'clock', key: 'l', list: delayedPage },
  { path: 'schedules', title: 'Schedules', symbol: 'calendar', key: 's', list: schedulesPage, perApplication: true },
  { path: 'dead-letters', title: 'Dead letters', symbol: 'warning', key: 'd', group: 'Recovery', list: deadLettersPage, item: deadLetterPage, perApplication: true },
  { path: 'tasks', title: 'Tasks', symbol: 'tasks', key: 'r', list: tasksPage, item: taskPage, perApplication: true },
  { path: 'workers', title: 'Workers', symbol: 'workers', key: 'w', group: 'System', list: workersPage },
  { path: 'cluster', title: 'Brokers and cluster', symbol: 'cluster', key: 'c', list: clusterPage },
  { path: 'audit', title: 'Audit log', symbol: 'audit', key: 'a', list: auditPage, needsOperator: true },
  { path: 'messages', title: 'Message timeline', item: messagePage },
];

const notFoundPage = () => [pageHeader({ title: 'Page not found' }), notice('info', 'The console has no page at this address', 'Choose a page from the navigation.')];

const restrictedPage = () => [
  pageHeader({ title: 'Page not available' }),
  notice('info', `This user is restricted to ${session.applications.join(', ')}`, 'The page covers all applications. Choose a page from the navigation.'),
];

const isPermitted = (route) => !session.applications || route.perApplication;

/** Shows the current page in main, and again after each navigation, until signal aborts. */
function showPages(main, signal) {
  let leave, previous;
  const show = () => {
    leave?.abort();
    leave = new AbortController();
    document.querySelector('dialog')?.close();
    const { page, id, query } = currentRoute();
    if (page === '' && session.applications) {
      location.replace(href('executions'));
      return;
    }
    const route = routes.find((r) => r.path === page);
    const render = route && !isPermitted(route) ? restrictedPage : route?.[id ? 'item' : 'list'] ?? notFoundPage;
    const focused = document.activeElement?.id;
    document.title = [id, route?.title, 'Waybill'].filter(Boolean).join(' · ');
    main.replaceChildren(h('div.stack', render({ id, query, signal: AbortSignal.any([signal, leave.signal]) })));
    if (previous !== undefined) {
      const isSamePage = previous === `${page}/${id}`;
      ((isSamePage && focused && document.getElementById(focused)) || main).focus({ preventScroll: true });
      if (!isSamePage) scrollTo(0, 0);
    }
    previous = `${page}/${id}`;
  };
  addEventListener('hashchange', show, { signal });
  show();
}

let running;

/** Shows the login page or the console. It keeps the URL, so a shared link survives the login. */
async function start() {
  running?.abort();
  running = new AbortController();
  const { signal } = running;
  try {
    await loadSession();
  } catch (error) {
    document.body.replaceChildren(h('main.login', h('div.card.stack', h('h1', 'Waybill'), errorNotice(error), button('Try again', start))));
    return;
  }
  if (signal.aborted) return;
  if (session.login_required) {
    document.title = 'Log in · Waybill';
    document.body.replaceChildren(loginPage(start));
    document.querySelector('input').focus();
    return;
  }
  const main = h('main', { tabindex: -1 });
  const links = routes.filter((r) => r.list && isPermitted(r) && (session.can_modify || !r.needsOperator));
  const onLogOut = async () => {
    running.abort();
    await logOut();
    location.reload(); // drops the data that the modules hold
  };
  document.body.replaceChildren(shell({ links, main, signal, onLogOut }));
  addEventListener('session-ended', start, { signal });
  if (!session.applications) sampleStats(signal);
  showPages(main, signal);
}

// Another tab has logged in or out.
addEventListener('storage', (event) => event.key === 'waybill.session-key' && start());
start();
