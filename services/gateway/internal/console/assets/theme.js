// This script blocks rendering, so that a page never appears in the wrong theme first.
document.documentElement.dataset.theme = localStorage.getItem('waybill.theme') ?? 'system';
