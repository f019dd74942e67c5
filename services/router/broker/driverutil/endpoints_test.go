package driverutil_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

var testSpec = driverutil.URLSpec{Key: "url", Scheme: "x", Port: "1", TLSScheme: "xs", TLSPort: "2"}

func urlOption(address string) json.RawMessage { return fmt.Appendf(nil, `{"url": %q}`, address) }

func newEndpoints(t *testing.T, c driver.Config) *driverutil.Endpoints {
	t.Helper()
	var b driverutil.Base
	if err := b.InitEndpoints(c, testSpec); err != nil {
		t.Fatal(err)
	}
	return b.Endpoints
}

// try calls Try with an attempt that fails on the hosts in down, and returns the hosts it was called with.
func try(ctx context.Context, e *driverutil.Endpoints, down string) (tried string, err error) {
	err = e.Try(ctx, func(_ context.Context, at *url.URL) error {
		if tried += at.Hostname(); strings.Contains(down, at.Hostname()) {
			return io.EOF
		}
		return nil
	})
	return tried, err
}

func TestEndpoints_StartsWithAddressThatWorkedLast(t *testing.T) {
	t.Parallel()
	e := newEndpoints(t, driver.Config{Options: urlOption("x://u:S3cret@a,b:7,c/path")})
	for _, step := range []struct{ down, want string }{{"", "a"}, {"a", "ab"}, {"", "b"}, {"bc", "bca"}} {
		if got, err := try(t.Context(), e, step.down); got != step.want || err != nil {
			t.Errorf("with %q down: got the attempts %s and %v, want %s", step.down, got, err, step.want)
		}
	}
	_, err := try(t.Context(), e, "abc")
	if want := "a:1: EOF; b:7: EOF; c:1: EOF"; !errors.Is(err, io.EOF) || driverutil.DescribeDialError(err) != want {
		t.Errorf("got %v, want %s", err, want)
	}
	if got, want := e.String(), "x://a:1,b:7,c:1"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestEndpoints_HungAddressesLeaveTimeForLaterAddresses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e, start := newEndpoints(t, driver.Config{Options: urlOption("x://a,b,c")}), time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second)
		defer cancel()
		err := e.Try(ctx, func(ctx context.Context, at *url.URL) error {
			if at.Hostname() != "c" {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		if got := time.Since(start); err != nil || got != 4*time.Second || e.Current() != "c:1" {
			t.Errorf("got %s and %v after %v, want c:1 after 4s", e.Current(), err, got)
		}
	})
}

func TestEndpoints_ReloadsPassword(t *testing.T) {
	t.Parallel()
	var password string
	e := newEndpoints(t, driver.Config{Options: urlOption("x://u:old@a"), Reload: func() (json.RawMessage, error) {
		if password == "" {
			return nil, io.EOF
		}
		return urlOption("x://u:" + password + "@a"), nil
	}})
	for _, step := range []struct{ file, want string }{{"", "old"}, {"new", "new"}, {"", "new"}} {
		password = step.file
		if got, _ := e.URL().User.Password(); got != step.want {
			t.Errorf("with %q in the file: got %s, want %s", step.file, got, step.want)
		}
	}
}

// probe is a driver for one address. Its Open hangs if the host is "hung".
type probe struct {
	driver.Driver

	options string
}

func (p probe) Open(ctx context.Context) error {
	if strings.Contains(p.options, "hung") {
		<-ctx.Done()
	}
	return ctx.Err()
}

func (probe) Close(context.Context) error { return nil }

// verifier accepts every address except those with the host *different.
func verifier(different *string) driverutil.Verifier {
	return driverutil.Verifier{
		New: func(c driver.Config) (driver.Driver, error) { return probe{options: string(c.Options)}, nil },
		Same: func(_ context.Context, other driver.Driver) (bool, error) {
			return !strings.Contains(other.(probe).options, "//"+*different+":"), nil
		},
		Requirement: "use one broker", BeforeUse: true,
	}
}

func TestEndpoints_VerifyRefusesOnlyDifferentBroker(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for address, want := range map[string]protocol.Code{"x://a,hung,b": "", "x://a,hung,c": protocol.CodeConflict} {
			if err := newEndpoints(t, driver.Config{Options: urlOption(address)}).Verify(t.Context(), verifier(new("c"))); protocol.CodeOf(err) != want {
				t.Errorf("%s: got %v, want the code %q", address, err, want)
			}
		}
	})
}

func TestEndpoints_DoesNotFailOverToDifferentBroker(t *testing.T) {
	t.Parallel()
	e, different := newEndpoints(t, driver.Config{Options: urlOption("x://a,b,c")}), ""
	if err := e.Verify(t.Context(), verifier(&different)); err != nil {
		t.Fatal(err)
	}
	different = "b"
	if got, err := try(t.Context(), e, "a"); got != "ac" || err != nil {
		t.Errorf("got the attempts %s and %v, want ac", got, err)
	}
	if _, err := try(t.Context(), e, "ac"); !strings.Contains(fmt.Sprint(err), "use one broker") {
		t.Errorf("got %v, want the requirement", err)
	}
}
