import { APIError, loadSession, logIn, session, takeLogoutError } from '../lib/api.js';
import { h, update } from '../lib/dom.js';
import { errorNotice, field, notice } from '../lib/ui.js';

/** Returns the login form. It calls done after a successful login. */
export function loginPage(done) {
  const logoutError = takeLogoutError();
  const problem = h('div.notices', logoutError && notice('warn', 'The mesh has not confirmed the logout', logoutError,
    'The session has ended in this browser. A copy of it may work until it expires, or until the token is rotated.'));
  const token = h('input', { type: 'password', name: 'token', required: true, autocomplete: 'current-password', disabled: !isSecureContext });
  const onsubmit = async (event) => {
    event.preventDefault();
    try {
      const text = token.value.trim();
      if (!/^[!-~]+$/.test(text)) throw new APIError('INVALID_ARGS', 'This is not a token. Paste only the contents of the .token file.');
      await logIn(text);
      await loadSession();
      if (session.login_required) throw new APIError('UNAUTHENTICATED', 'The browser did not keep the session cookie. Allow cookies for this site, and use HTTPS.');
      done();
    } catch (error) {
      update(problem, errorNotice(error));
    }
  };
  return h('main.login', h('form.card.stack', { onsubmit },
    h('img', { src: 'console/icon.svg', alt: '' }),
    h('div', h('h1', 'Log in to Waybill'), h('p.muted', 'This mesh requires a viewer, operator or admin token.')),
    !isSecureContext && notice('warn', 'Logging in requires HTTPS', 'This connection would expose your token. Configure TLS on the gateway or on its proxy.'),
    field('Token', token, ['The contents of the .token file from ', h('code', 'waybill init'), ' or ', h('code', 'waybill user add'), '.']),
    problem,
    h('button.button.primary', { disabled: !isSecureContext }, 'Log in')));
}
