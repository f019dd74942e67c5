package message

import (
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// JobGroup validates the data of a job for the named queue with definition d. It returns the message group in the
// queue's group field, or "" if there is none. The error is INVALID_ARGS if the data is not JSON, or if the queue is
// FIFO and the data lacks its group field.
func JobGroup(queue string, d *protocol.QueueOptions, data *filter.Document) (string, error) {
	if !data.IsJSON() {
		return "", protocol.Errorf(protocol.CodeInvalidArgs, "job data for queue %s is not valid JSON: send one UTF-8 JSON value, such as null", queue)
	}
	if d.GroupField == "" {
		return "", nil
	}
	group := data.Member(d.GroupField)
	if group == "" || len(group) > protocol.MaxGroup {
		if d.Type != protocol.TypeFIFO {
			return "", nil
		}
		return "", protocol.Errorf(protocol.CodeInvalidArgs, "job data for queue %s has no valid group field %s: send a JSON object in which that field is a number or a non-empty string of at most %d bytes",
			queue, d.GroupField, protocol.MaxGroup)
	}
	return group, nil
}
