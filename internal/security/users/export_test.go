package users

import "context"

// RefreshAfterChange does what Run does when its watch reports a change of the named user.
func (c *Cache) RefreshAfterChange(ctx context.Context, name string) error {
	c.addIfUnread(name, nil)
	return c.refresh(ctx)
}
