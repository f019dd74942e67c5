package message

import (
	"encoding/base64"
	"errors"

	"github.com/waybill-mq/waybill/internal/storage/pbwire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// HeaderEndJob holds the validated on_end job of a job. It is a header, so it stays with the job on every broker and
// through every transfer. Its value is this message in base64:
//
//	message EndJob { string queue = 1; Message message = 2; }
const HeaderEndJob = "Waybill-End-Job"

// SetEndJob stores the on_end job of m, which is a job. queue is a full name.
func (m *Message) SetEndJob(queue string, job *Message) {
	encoded := pbwire.AppendString(pbwire.AppendString(nil, 1, queue), 2, Encode(job))
	m.SetHeader(HeaderEndJob, base64.RawStdEncoding.EncodeToString(encoded))
}

// DecodeEndJob returns the arguments of SetEndJob, given the value of HeaderEndJob.
func DecodeEndJob(value string) (queue string, job *Message, _ error) {
	encoded, err := base64.RawStdEncoding.DecodeString(value)
	f := pbwire.NewReader(encoded)
	for err == nil && f.Next() {
		switch f.Num {
		case 1:
			queue = string(f.Slice())
		case 2:
			job, err = Decode(f.Slice())
		}
	}
	if err == nil && (f.Err != nil || queue == "" || job == nil) {
		err = errors.New("the header " + HeaderEndJob + " is incomplete")
	}
	return queue, job, err
}

// Header returns the value of a header, or "".
func (m *Message) Header(name string) string {
	if values := m.Headers[name]; len(values) > 0 {
		return values[0]
	}
	return ""
}

// SetHeader sets a header, unless value is empty.
func (m *Message) SetHeader(name, value string) {
	if value == "" {
		return
	}
	if m.Headers == nil {
		m.Headers = make(map[string][]string, 1)
	}
	m.Headers[name] = []string{value}
}

// Labels returns the labels of m in the form of protocol.Labels.String.
func (m *Message) Labels() string { return m.Header(protocol.HeaderLabels) }
