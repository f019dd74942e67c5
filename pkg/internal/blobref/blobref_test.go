package blobref

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/blob"
)

type hungStore struct{}

func (hungStore) Put(ctx context.Context, _ string, _ []byte) error {
	<-ctx.Done()
	return ctx.Err()
}

func (s hungStore) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	return nil, s.Put(ctx, name, nil)
}

func TestReference_CopiesDeclaredFieldsFirst(t *testing.T) {
	text, fillers := strings.Repeat("x", 1000), make([]string, 9)
	for i := range fillers {
		fillers[i] = fmt.Sprintf(`"f%d":%q`, i, text)
	}
	args := fmt.Sprintf(`{"list":[1],"$waybill_blob":1,"long":%q,%s,"tenant":%q,"n":7}`, text+text, strings.Join(fillers, ","), text)
	object := New(hungStore{}, []byte(args), 0)
	want := fmt.Sprintf(`{"$waybill_blob":{"sha256":%q,"size":%d},"tenant":%q,%s,"n":7}`, object.Name, len(args), text, strings.Join(fillers[:7], ","))
	if got := string(object.ReferenceWithCopies("tenant")); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestResolve_VerifiesObject(t *testing.T) {
	const name = "44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a" // of {}
	dir, damaged := t.TempDir(), strings.Repeat("0", 64)
	store, err := blob.OpenDir("file://" + dir)
	if err := errors.Join(err, New(store, []byte("{}"), 1).Put(t.Context()), os.WriteFile(filepath.Join(dir, damaged), []byte("{}"), 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		store blob.Store
		name  string
		size  int64
		want  error
	}{
		{store, name, 2, nil},
		{nil, name, 2, ErrMissing},
		{store, strings.Repeat("1", 64), 2, ErrMissing},
		{store, name, 1, ErrCorrupt},
		{store, name, 1 << 62, ErrCorrupt},
		{store, damaged, 2, ErrCorrupt},
		{store, "../" + name, 2, ErrCorrupt},
	} {
		got, err := Resolve(t.Context(), c.store, fmt.Appendf(nil, `{"$waybill_blob":{"sha256":%q,"size":%d},"copy":1}`, c.name, c.size))
		if !errors.Is(err, c.want) || err == nil && string(got) != "{}" {
			t.Errorf("%s of %d bytes: got %q and %v, want the error %v", c.name, c.size, got, err, c.want)
		}
	}
}

func TestTransfer_ReportsMissingDirectoryAsOutage(t *testing.T) {
	dir := t.TempDir()
	store, err := blob.OpenDir(dir)
	if err := errors.Join(err, os.Remove(dir)); err != nil {
		t.Fatal(err)
	}
	object := New(store, []byte("{}"), 0)
	_, err = Resolve(t.Context(), store, object.Reference())
	for _, err := range []error{err, object.Put(t.Context())} {
		if !errors.Is(err, ErrUnavailable) {
			t.Errorf("got %v, want %v", err, ErrUnavailable)
		}
	}
}

func TestTransfer_ReportsHungStoreBeforeDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		object := New(hungStore{}, []byte("{}"), 0)
		_, err := Resolve(ctx, hungStore{}, object.Reference())
		for _, err := range []error{err, object.Put(ctx)} {
			if !errors.Is(err, ErrUnavailable) || ctx.Err() != nil {
				t.Errorf("got %v with the context's error %v, want an outage before the deadline", err, ctx.Err())
			}
		}
	})
}

func TestTransfer_DoesNotBlameStoreForSlowHandler(t *testing.T) {
	for used, want := range map[time.Duration]error{20 * time.Second: ErrUnavailable, 29 * time.Second: context.DeadlineExceeded} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			ctx = ForAttempt(ctx)
			time.Sleep(used) //nolint:forbidigo // the time is fake
			err := New(hungStore{}, []byte("{}"), 0).Put(ctx)
			if !errors.Is(err, want) || errors.Is(err, ErrUnavailable) != errors.Is(want, ErrUnavailable) {
				t.Errorf("after %v: got %v, want %v", used, err, want)
			}
		})
	}
}
