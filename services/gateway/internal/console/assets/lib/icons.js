import { h } from './dom.js';

const circle = 'M8 1.75a6.25 6.25 0 1 0 0 12.5a6.25 6.25 0 0 0 0-12.5';

// Each icon is one stroked path on a 16 × 16 grid.
const paths = {
  overview: 'M1.5 8.5h3l2-5.5l3 10l2-4.5h3',
  queues: 'M2 3.5h12M2 8h12M2 12.5h7',
  topics: 'M1.5 8h12.5M5 8c3 0 2-5 5-5h4M5 8c3 0 2 5 5 5h4',
  executions: 'M2 2h5v5H2zM9 9h5v5H9zM4.5 7v4.5H9',
  clock: `${circle}M8 4.5V8l2.5 1.5`,
  calendar: 'M2 3.5h12v10.5H2zM2 7h12M5 1.75V4.5M11 1.75V4.5',
  warning: 'M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.01',
  tasks: 'M2 4l1.5 1.5L6 3M2 11l1.5 1.5L6 10M9 4.5h5M9 11.5h5',
  workers: 'M4 4h8v8H4zM6.5 1.5V4M9.5 1.5V4M6.5 12v2.5M9.5 12v2.5M1.5 6.5H4M1.5 9.5H4M12 6.5h2.5M12 9.5h2.5',
  cluster: 'M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.75h.01M4.5 11.25h.01',
  audit: 'M3.5 1.75h6l3 3v9.5h-9zM6 8h4M6 11h4',
  search: 'M7 2.5a4.5 4.5 0 1 0 0 9a4.5 4.5 0 0 0 0-9M10.5 10.5L14 14',
  check: `${circle}M5.5 8.25l1.75 1.75l3.25-3.75`,
  info: `${circle}M8 7.5V11M8 5v.01`,
  redrive: 'M2.5 2.5v3.5H6M2.75 6A5.6 5.6 0 1 1 2.5 9',
  trash: 'M2.5 4h11M6 4V2h4v2M4 4l.5 10h7L12 4',
  edit: 'M2.5 13.5l.75-3L11 2.75L13.25 5L5.5 12.75z',
  download: 'M8 2v8M4.5 7L8 10.5L11.5 7M2.5 13.5h11',
  pause: 'M5.5 3v10M10.5 3v10',
  play: 'M4.5 2.75v10.5L13 8z',
  close: 'M4 4l8 8M12 4l-8 8',
  external: 'M9.5 2.5h4v4M13.5 2.5L7.5 8.5M11.5 9.5v4h-9v-9h4',
  theme: `${circle}M8 1.75v12.5M8 5l4-1.5M8 8.5l6-2M8 12l6-2`,
  keyboard: 'M1.5 4h13v8h-13zM4.5 6.75h.01M8 6.75h.01M11.5 6.75h.01M5.5 9.5h5',
  logout: 'M6 2.5H2.5v11H6M6.5 8H14M11 5l3 3l-3 3',
  menu: 'M2 4h12M2 8h12M2 12h12',
};

export const icon = (name) => h('svg.icon', { viewBox: '0 0 16 16', 'aria-hidden': 'true' }, h('path', { d: paths[name] }));
