package history

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Page collects the first executions of a listing, from any number of sources. Set its fields before the first call.
type Page struct {
	// Limit is the number of executions to collect. It must be positive.
	Limit int
	// Newest sorts by Started, newest first, and then by Key. Otherwise the page is sorted by Key.
	Newest bool
	// After, if set, has the Key and Started of the last execution on the previous page.
	After *Entry
	// Applications selects these applications, or all if it is empty.
	Applications []string
	// Prefix selects the keys that start with it.
	Prefix string
	// Labels, in the form of protocol.Labels.String, selects the entries that have all of them.
	Labels string
	// States has a bit for each Entry.State to select.
	States uint8

	items []Item
	last  *Entry // if set, Limit items of this page or its origin do not follow it
}

// Compare orders two entries of the listing.
func (p *Page) Compare(a, b *Entry) int {
	if p.Newest && a.Started != b.Started {
		return cmp.Compare(b.Started, a.Started)
	}
	return strings.Compare(a.Key, b.Key)
}

// Selects reports whether the page includes the executions of an application.
func (p *Page) Selects(application string) bool {
	return len(p.Applications) == 0 || slices.Contains(p.Applications, application)
}

// Wants reports whether an execution of a selected application may belong on the page. It does not keep e.Key.
func (p *Page) Wants(e *Entry) bool {
	return p.States&(1<<e.State) != 0 && (p.last == nil || p.Compare(e, p.last) < 0) && (p.After == nil || p.Compare(e, p.After) > 0) &&
		strings.HasPrefix(e.Key, p.Prefix) && (p.Labels == "" || protocol.IncludesLabels(e.Labels, p.Labels))
}

// mayHaveLabels reports whether the text of t contains each of the page's labels. That search is far faster than decoding the rows.
func (p *Page) mayHaveLabels(t table) bool {
	for label := range strings.SplitSeq(p.Labels, "&") {
		if !bytes.Contains(t, []byte(label)) {
			return false
		}
	}
	return true
}

// Add adds an execution for which Wants has returned true.
func (p *Page) Add(item Item) {
	if p.items = append(p.items, item); len(p.items) >= 2*p.Limit || p.last == nil && len(p.items) == p.Limit {
		p.Items()
	}
}

// Items returns the executions in their order. One that was added twice appears once.
func (p *Page) Items() []Item {
	slices.SortFunc(p.items, func(a, b Item) int { return p.Compare(&a.Entry, &b.Entry) })
	p.items = slices.CompactFunc(p.items, func(a, b Item) bool { return a.Key == b.Key })
	if len(p.items) >= p.Limit {
		p.items, p.last = p.items[:p.Limit], new(p.items[p.Limit-1].Entry)
	}
	return p.items
}

// Branch returns an empty page that collects the executions of another source, if they belong on p.
func (p *Page) Branch() *Page {
	branch := *p
	branch.items = nil
	return &branch
}

// source is a batch that may have executions for a page.
type source struct {
	*batch

	row   int   // the first that the page can select
	bound Entry // no selected entry precedes it
}

// List adds the archive's executions to p. It looks at the bounds of every batch, but only at the rows of those that
// overlap the page.
func (a *Archive) List(p *Page) {
	var sources []source
	for _, b := range a.batches {
		if s, ok := a.sourceOf(b, p); ok {
			sources = append(sources, s)
		}
	}
	slices.SortFunc(sources, func(x, y source) int { return p.Compare(&x.bound, &y.bound) })
	now := a.Now()
	for i := range sources {
		s := &sources[i]
		if p.last != nil && p.Compare(&s.bound, p.last) > 0 {
			return
		}
		t := a.tableOf(s.batch)
		if !p.mayHaveLabels(t) {
			continue
		}
		for row := s.row; row < t.len(); row++ {
			key, e := t.row(row)
			if p.Labels != "" {
				e = t.entry(row)
			}
			if e.Key = string(key); !strings.HasPrefix(e.Key, p.Prefix) || !p.Newest && p.last != nil && e.Key > p.last.Key {
				break
			}
			if e.Expires > now && p.Wants(&e) {
				p.Add(Item{s.Group, t.entry(row), s.parts})
			}
		}
	}
}

func (a *Archive) sourceOf(b *batch, p *Page) (_ source, ok bool) {
	after := cmp.Or(p.After, &Entry{Started: math.MaxInt64})
	if b.Queue != "" || b.states&p.States == 0 || !p.Selects(b.Application) {
		return source{}, false
	}
	s, first := source{batch: b, bound: Entry{Started: b.lastStart}}, max(p.Prefix, after.Key)
	if p.Newest {
		if first = p.Prefix; b.firstStart > after.Started || p.last != nil && b.lastStart < p.last.Started {
			return source{}, false
		}
		if first == "" {
			return s, true
		}
	}
	t := a.tableOf(b)
	if s.row = t.search(first); s.row == t.len() {
		return source{}, false
	}
	key, _ := t.split(s.row)
	if !p.Newest {
		if p.last != nil && string(key) > p.last.Key {
			return source{}, false
		}
		s.bound.Key = string(key)
	}
	return s, strings.HasPrefix(string(key), p.Prefix)
}
