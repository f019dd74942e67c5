// Package blobref replaces a large JSON value with a reference to an object in a blob store, in the format of all SDKs:
//
//	{"$waybill_blob":{"sha256":"…","size":70000},"url":"a copy of a small field"}
package blobref

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"regexp"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/blob"
	"github.com/waybill-mq/waybill/pkg/internal/exactjson"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The sizes in bytes above which a value goes to the store.
const (
	MaxInline      = 64 << 10
	MaxInlineFinal = 16 << 10 // for a final stage

	maxInlineNearLimit = 2 << 10
)

// MaxInlineAfter replaces MaxInline for the next value of an acknowledgment or start that has used some bytes of its limit.
func MaxInlineAfter(used, limit int) int {
	if used > limit/2 {
		return maxInlineNearLimit
	}
	return MaxInline
}

const (
	field  = "$waybill_blob"
	prefix = `{"` + field + `":`

	maxCopyBytes   = 1 << 10 // of one copied value
	maxCopiesBytes = 8 << 10
	maxSize        = 1 << 40 // keeps the arithmetic on an untrusted size from overflowing

	// A transfer may take baseTimeout, and one more second for each minBytesPerSecond.
	baseTimeout       = 30 * time.Second
	minBytesPerSecond = 100_000
	// minTimeout is the least time without a reply that shows an outage to an attempt with a long timeout.
	minTimeout = 5 * time.Second
)

// The errors of Put and Resolve wrap one of these, unless the context has ended.
var (
	ErrUnavailable = protocol.Errorf(protocol.CodeUnavailable, "the blob store is unavailable")
	ErrMissing     = protocol.Errorf(protocol.CodeNotFound, "cannot find the blob")
	ErrCorrupt     = protocol.Errorf(protocol.CodeInvalidArgs, "invalid blob")
)

var validName = regexp.MustCompile(`^[0-9a-f]{64}$`)

// CheckValue returns an error if readers would mistake a user's value for a reference.
func CheckValue(data []byte) error {
	if bytes.HasPrefix(data, []byte(prefix)) {
		return fmt.Errorf("the field name %q is reserved: rename it", field)
	}
	return nil
}

// Object is a value that must be stored before its reference is sent.
type Object struct {
	Name string

	store blob.Store
	data  []byte
}

// New returns the object for the JSON value data. It returns nil if data has at most limit bytes, or store is nil.
func New(store blob.Store, data []byte, limit int) *Object {
	if store == nil || len(data) <= limit {
		return nil
	}
	return &Object{Name: nameOf(data), store: store, data: data}
}

func nameOf(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}

// Reference returns the payload that replaces a result.
func (o *Object) Reference() []byte { return o.reference(nil) }

// ReferenceWithCopies returns the payload that replaces arguments. It has copies of their small scalar fields, from which
// the mesh takes keys, groups and priorities. The declared fields come first, so that they always fit.
func (o *Object) ReferenceWithCopies(declared ...string) []byte {
	var first, others []exactjson.Scalar
	for _, scalar := range exactjson.Scalars(o.data) {
		switch {
		case len(scalar.Value) > maxCopyBytes, scalar.Name == field:
		case slices.Contains(declared, scalar.Name):
			first = append(first, scalar)
		default:
			others = append(others, scalar)
		}
	}
	var copies []byte
	for _, scalar := range slices.Concat(first, others) {
		if member := scalar.AppendTo([]byte(",")); len(copies)+len(member) <= maxCopiesBytes {
			copies = append(copies, member...)
		}
	}
	return o.reference(copies)
}

func (o *Object) reference(copies []byte) []byte {
	return fmt.Appendf(nil, `%s{"sha256":%q,"size":%d}%s}`, prefix, o.Name, len(o.data), copies)
}

// Put stores the object. It does nothing if o is nil.
func (o *Object) Put(ctx context.Context) error {
	if o == nil {
		return nil
	}
	transfer, cancel := withTransferTimeout(ctx, int64(len(o.data)))
	defer cancel()
	if err := o.store.Put(transfer, o.Name, o.data); err != nil {
		return outageError(ctx, "write "+o.Name, err)
	}
	return nil
}

// Resolve returns the verified value to which payload refers, or payload if it is not a reference. store may be nil.
func Resolve(ctx context.Context, store blob.Store, payload []byte) ([]byte, error) {
	rest, isReference := bytes.CutPrefix(payload, []byte(prefix))
	if !isReference {
		return payload, nil
	}
	var ref struct {
		Name string `json:"sha256"`
		Size int64  `json:"size"`
	}
	err := json.NewDecoder(bytes.NewReader(rest)).Decode(&ref)
	if err != nil || !validName.MatchString(ref.Name) || ref.Size <= 0 || ref.Size > maxSize {
		return nil, fmt.Errorf("%w: the reference is malformed", ErrCorrupt)
	}
	if store == nil {
		return nil, fmt.Errorf("%w %s: this program has no blob store; set App.Blobs to that of the sender", ErrMissing, ref.Name)
	}
	transfer, cancel := withTransferTimeout(ctx, ref.Size)
	defer cancel()
	switch data, err := read(transfer, store, ref.Name, ref.Size+1); {
	case errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("%w %s: check that all programs use the same blob store, and that it keeps objects long enough", ErrMissing, ref.Name)
	case err != nil:
		return nil, outageError(ctx, "read "+ref.Name, err)
	case int64(len(data)) != ref.Size || nameOf(data) != ref.Name:
		return nil, fmt.Errorf("%w %s: its size or checksum is wrong; send the value again", ErrCorrupt, ref.Name)
	default:
		return data, nil
	}
}

func read(ctx context.Context, store blob.Store, name string, limit int64) ([]byte, error) {
	body, err := store.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(body, limit))
	return data, errors.Join(err, body.Close())
}

type minTimeoutKey struct{}

// ForAttempt returns the context for the transfers of an attempt that starts now. A transfer that has too little of the
// attempt's time left ends with the context's error. As an outage, it would snooze a slow handler forever.
func ForAttempt(ctx context.Context) context.Context {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithValue(ctx, minTimeoutKey{}, min(minTimeout, time.Until(deadline)/4))
	}
	return ctx
}

// withTransferTimeout limits the transfer of size bytes. It ends before ctx does, so that a worker can snooze its message
// before a hung store makes the attempt time out.
func withTransferTimeout(ctx context.Context, size int64) (context.Context, context.CancelFunc) {
	timeout := baseTimeout + time.Duration(size/minBytesPerSecond)*time.Second
	if deadline, ok := ctx.Deadline(); ok {
		remaining := time.Until(deadline)
		least, _ := ctx.Value(minTimeoutKey{}).(time.Duration)
		timeout = min(timeout, max(least, remaining-min(remaining/4, time.Second)))
	}
	return context.WithTimeout(ctx, timeout)
}

func outageError(ctx context.Context, action string, err error) error {
	if ctx.Err() != nil {
		return fmt.Errorf("failed to %s in the blob store: %w", action, ctx.Err())
	}
	return fmt.Errorf("%w: failed to %s: %w", ErrUnavailable, action, err)
}
