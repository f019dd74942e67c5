package natslogin

// IsSweepWaiting reports whether a sweep is listing the sessions or waiting to do so.
func (a *Authenticator) IsSweepWaiting() bool {
	if !a.admitting.TryRLock() {
		return true
	}
	a.admitting.RUnlock()
	return false
}
