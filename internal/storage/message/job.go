package message

import (
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// JobGroup validates the data of a job for the named queue with definition d. It returns the job's message
// group, which is empty unless the queue is FIFO by a field. The error is INVALID_ARGS if the data is not JSON or lacks
// the queue's group field.
func JobGroup(queue string, d *protocol.QueueOptions, data *filter.Document) (string, error) {
	if !data.IsJSON() {
		return "", protocol.Errorf(protocol.CodeInvalidArgs, "job data for queue %s is not valid JSON: send one UTF-8 JSON value, such as null", queue)
	}
	if d.Type != protocol.TypeFIFO || d.GroupField == "" {
		return "", nil
	}
	group := data.Member(d.GroupField)
	if group == "" || len(group) > protocol.MaxGroup {
		return "", protocol.Errorf(protocol.CodeInvalidArgs, "job data for queue %s has no valid group field %s: send a JSON object in which that field is a number or a non-empty string of at most %d bytes",
			queue, d.GroupField, protocol.MaxGroup)
	}
	return group, nil
}
