package kvdoc_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type testRecord struct {
	kvdoc.Header
	Name string `json:"name"`
}

func TestMarshal_PreservesUnknownFields(t *testing.T) {
	var v testRecord
	if err := kvdoc.Unmarshal([]byte(`{"min_writer":1,"name":"a","colour":{"rgb":[1,2]}}`), &v); err != nil {
		t.Fatal(err)
	}
	v.Name = "b"
	got, err := kvdoc.Marshal(&v)
	if err != nil || string(got) != `{"colour":{"rgb":[1,2]},"min_writer":1,"name":"b"}` {
		t.Errorf("got %s, %v", got, err)
	}
}

func TestMarshal_SetsMinWriter(t *testing.T) {
	got, err := kvdoc.Marshal(&testRecord{Name: "a"})
	if err != nil || string(got) != `{"min_writer":1,"name":"a"}` {
		t.Errorf("got %s, %v", got, err)
	}
}

func TestUnmarshal_RejectsNewerOrMalformedRecord(t *testing.T) {
	for data, code := range map[string]protocol.Code{
		`{"min_writer":99,"name":"a"}`:   protocol.CodeUnsupported,
		`{"min_writer":99,"name":["a"]}`: protocol.CodeUnsupported,
		`{"min_writer":`:                 protocol.CodeInternal,
	} {
		if err := kvdoc.Unmarshal([]byte(data), &testRecord{}); protocol.CodeOf(err) != code {
			t.Errorf("%s: got %v, want %s", data, err, code)
		}
	}
}

func TestRequire_RaisesMinWriterOnceEnabled(t *testing.T) {
	next := format.Newest + 1
	gate := format.NewGate(format.Build{Oldest: format.Newest, Newest: next, Features: []format.Requirement{{Feature: "new", Level: next}}})
	var r testRecord
	if err := r.Require(gate, "new"); protocol.CodeOf(err) != protocol.CodeUnsupported || r.MinWriter != 0 {
		t.Errorf("before finalizing: got %v and min_writer %d, want UNSUPPORTED and 0", err, r.MinWriter)
	}
	gate.Set(next)
	if err := r.Require(gate, "new"); err != nil {
		t.Fatal(err)
	}
	data, err := kvdoc.Marshal(&r)
	if err == nil {
		err = kvdoc.Unmarshal(data, &testRecord{})
	}
	if protocol.CodeOf(err) != protocol.CodeUnsupported {
		t.Errorf("reading %s with the older build: got %v, want UNSUPPORTED", data, err)
	}
}
