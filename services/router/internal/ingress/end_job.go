package ingress

import (
	"cmp"
	"encoding/json"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// extractOnEnd moves protocol.HeaderOnEnd from h into p.
func (p *request) extractOnEnd(h nats.Header) error {
	values := popHeader(h, protocol.HeaderOnEnd)
	switch {
	case values == nil:
		return nil
	case p.jobHeaders == nil:
		return protocol.Errorf(protocol.CodeInvalidArgs, "only a job can have the header %s: for a run, set on_end in its start or close", protocol.HeaderOnEnd)
	}
	var err error
	p.onEnd, err = protocol.ParseOnEnd(values[0])
	p.Needs = format.JobEndings
	return err
}

// attachEndJob validates the on_end job of the job p, and stores it in p's message. sender may be nil.
//
// Both must be in one application, because a service can enqueue on behalf of a user, as for a schedule.
func (in *Ingress) attachEndJob(p *request, sender *wire.User) error {
	if application := scope.ApplicationOf(p.Route.NamedQueue); scope.ApplicationOf(p.onEnd.Queue) != application {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid on_end job: the queues %.200q and %s belong to different applications: name a job of the same one",
			p.onEnd.Queue, p.Route.NamedQueue)
	}
	if sender != nil {
		if err := access.CheckName(sender, access.Queue, p.onEnd.Queue); err != nil {
			return err
		}
	}
	namespace := p.resolvedNamespace()
	if p.onEnd.Namespace = cmp.Or(p.onEnd.Namespace, namespace); p.onEnd.Namespace != namespace && p.onEnd.Namespace != protocol.DefaultNamespace {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid on_end job: its namespace %.64q is not that of the job: omit it", p.onEnd.Namespace)
	}
	var end request
	p.onEnd.Namespace = namespace
	if err := in.fillEndJob(&end, protocol.RunEnd{ID: p.Message.ID.String(), Job: p.function[0]}, p.onEnd); err != nil {
		return invalidPart("on_end job", err)
	}
	end.Message.Publisher = p.Message.Publisher
	for _, name := range []string{protocol.HeaderTraceparent, protocol.HeaderLabels, protocol.HeaderCorrelation} {
		end.Message.SetHeader(name, cmp.Or(end.Message.Header(name), p.Message.Header(name)))
	}
	if size := int(end.Message.Size()); size > 2*protocol.MaxOnEndBytes {
		return protocol.Errorf(protocol.CodeLimitExceeded, "the on_end job has %d bytes with the headers that it inherits, and exceeds the limit of %d: shorten %s",
			size, 2*protocol.MaxOnEndBytes, protocol.HeaderCorrelation)
	}
	p.Message.SetEndJob(end.Route.Queue, &end.Message)
	return nil
}

// fillEndJob validates an on_end job. Its payload has the arguments, and the part of a protocol.RunEnd that is known in
// advance. A queue can group by the id or by an argument.
func (in *Ingress) fillEndJob(p *request, known protocol.RunEnd, job *protocol.EndJob) (err error) {
	if job.Queue == "" || job.Function == "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "it needs a named queue and a function: set both")
	}
	p.jobHeaders = &jobHeaders{function: []string{job.Function}}
	if job.Namespace != "" && job.Namespace != protocol.DefaultNamespace {
		p.namespace = []string{job.Namespace}
	}
	fields := map[string]json.RawMessage{}
	if strings.HasPrefix(string(job.Args), "{") {
		_ = json.Unmarshal(job.Args, &fields) // the request was valid JSON
	}
	fields["id"], _ = json.Marshal(known.ID) //nolint:errchkjson // it is a string
	data, _ := json.Marshal(fields)          //nolint:errchkjson // the values are valid JSON
	r := in.resolveNamedQueue(job.Queue)
	if p.queueNamespace, err = in.namespaceOf(r); err != nil {
		return err
	}
	if err := cmp.Or(p.validate(), p.fill(r, &nats.Msg{Header: headerOf(job.Headers), Data: data}, in.opts.MaxPayload), p.checkDeferrable()); err != nil {
		return err
	}
	definition, err := in.opts.Definitions.Get(job.Queue)
	if err != nil {
		return err
	}
	if err := p.setJobOrdering(definition, new(filter.Document)); err != nil {
		return err
	}
	if len(job.Args) > 0 {
		p.Needs = format.JobEndings
	}
	if len(job.Args) > 0 || known.Job != "" {
		p.Message.Body = (&protocol.EndReport{RunEnd: known, Args: job.Args}).Encode()
		p.computeSize()
	}
	return nil
}
