package mesh

// SimulatePause makes the service behave as if the process had just resumed from a long pause.
func (s *Service) SimulatePause() { s.pauses.heartbeat.Add(-2 * int64(maxPause)) }

// Recovering reports whether the service is still discarding buffered requests.
func (s *Service) Recovering() bool { return s.pauses.stale() }
