import { h, update } from './dom.js';
import { refresh } from './live.js';
import { button, errorNotice, notice } from './ui.js';

/**
 * Opens a modal form and returns it. Submitting calls submit with the values of the form's fields. If that
 * throws, the dialog stays open and shows the error. Otherwise the text that it returns appears as a toast.
 * Without submit, the dialog only has a Close button.
 */
export function openDialog({ title, content, confirm, submit, style = 'primary', wide }) {
  const problem = h('div.notices');
  const confirmButton = submit && h(`button.button.${style}`, confirm);
  const onsubmit = async (event) => {
    event.preventDefault();
    if (form.ariaBusy) return;
    const page = location.hash;
    form.ariaBusy = 'true';
    update(problem);
    try {
      const result = await submit(Object.fromEntries(new FormData(form)));
      dialog.close();
      if (result) toast(notice('good', result));
    } catch (error) {
      if (dialog.open) update(problem, errorNotice(error));
      else toast(errorNotice(error));
    }
    form.ariaBusy = null;
    if (location.hash === page) refresh(); // a page that submit has left may describe something that no longer exists
  };
  const form = h('form.stack', { onsubmit }, h('h2', { id: 'dialog-title' }, title), content, problem,
    h('div.actions', button(submit ? 'Back' : 'Close', () => dialog.close()), confirmButton));
  const dialog = h('dialog', { 'aria-labelledby': 'dialog-title', class: wide && 'wide' }, form);
  dialog.addEventListener('close', () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  return { dialog, confirmButton };
}

/** Runs an operation that needs no confirmation, and shows the text that it returns or its error. */
export async function perform(operation) {
  try {
    toast(notice('good', await operation()));
  } catch (error) {
    toast(errorNotice(error));
  }
  refresh();
}

/** Shows a notice in a corner. An error stays until it is dismissed or replaced. */
export function toast(content) {
  const element = h('div.toast', content, button('', () => element.remove(), { symbol: 'close', style: 'quiet', 'aria-label': 'Dismiss' }));
  document.getElementById('toasts')?.replaceChildren(element);
  if (content.role !== 'alert') setTimeout(() => element.remove(), 6000);
}
