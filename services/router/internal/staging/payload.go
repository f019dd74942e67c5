package staging

// ApplyPayloadFields checks that the payload of a message for a route has the fields that the route's options read, and then
// calls ApplyOnceField. It returns INVALID_ARGS if one is missing. The ingress has already checked a job.
func (st *Stager) ApplyPayloadFields(p *Publication) error {
	if p.Route.NamedQueue == "" {
		if err := st.Queues.CheckPayload(p.Route.Queue, &p.Message); err != nil {
			return err
		}
	}
	return st.ApplyOnceField(p)
}
