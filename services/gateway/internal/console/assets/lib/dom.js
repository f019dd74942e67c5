// Builds and updates DOM nodes. Strings always become text nodes, never markup.

const svgTags = new Set(['svg', 'path', 'rect', 'line', 'foreignObject']);

// These keys are set as properties. All others are set as attributes.
const properties = ['onclick', 'onchange', 'oninput', 'onsubmit', 'onpointermove', 'onpointerleave', 'checked'];

// Control characters are invisible, and bidirectional controls can reorder the text around them.
const hiddenCharacters = /[\0-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]/g;

/**
 * Returns an element such as h('a.button.primary', {href}, 'Text'). The attributes are optional.
 * Children may be nested in arrays. Attributes and children that are null, undefined or false are omitted.
 */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split('.');
  const element = svgTags.has(tag) ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  for (const [name, value] of Object.entries(attributes)) {
    if (properties.includes(name)) element[name] = value;
    else if (isPresent(value)) element.setAttribute(name, value === true ? '' : value);
  }
  if (classes.length > 0) element.classList.add(...classes);
  for (const node of toNodes(children)) element.append(node);
  return element;
}

const isPresent = (value) => value !== null && value !== undefined && value !== false;

const escapeCharacter = (c) => `\\u${c.charCodeAt(0).toString(16).padStart(4, '0')}`;

function toNodes(children) {
  return children.flat(Infinity).filter((child) => isPresent(child) && child !== '').map((child) =>
    child instanceof Node ? child : new Text(String(child).replace(hiddenCharacters, escapeCharacter)));
}

/**
 * Makes the children of parent equal to the given ones. It keeps existing nodes where possible, so that
 * focus, text selection and scroll positions survive a refresh. Nodes with different data-key attributes
 * are never reused for each other, so the focus cannot move to the button of another row.
 */
export function update(parent, ...children) {
  const wanted = toNodes(children);
  const existing = [...parent.childNodes];
  wanted.forEach((node, i) => (existing[i] ? updateNode(existing[i], node) : parent.append(node)));
  for (const node of existing.slice(wanted.length)) node.remove();
}

function updateNode(node, wanted) {
  if (node === wanted) return;
  if (node.nodeName !== wanted.nodeName || node.dataset?.key !== wanted.dataset?.key) {
    node.replaceWith(wanted);
    return;
  }
  if (node instanceof Text) {
    if (node.data !== wanted.data) node.data = wanted.data;
    return;
  }
  for (const name of node.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }
  for (const name of properties) {
    if (name in wanted) node[name] = wanted[name];
  }
  update(node, [...wanted.childNodes]);
}

/** Saves a Blob as a file. Its type is fixed, so the browser cannot render it in the console's origin. */
export function download(name, content) {
  const href = URL.createObjectURL(new Blob([content], { type: 'application/octet-stream' }));
  h('a', { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
