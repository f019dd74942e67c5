package main

import (
	"context"
	"path/filepath"
)

// commitIndex commits the staged files under prefix on top of HEAD, which it does not move. An empty prefix selects all
// files. The commit has a fixed author and the released commit's date, so repeating a release yields the same hash.
func (s *stage) commitIndex(ctx context.Context, prefix, message string) (commit string, err error) {
	tree, err := git(ctx, s.source, "write-tree", "--prefix="+prefix)
	if err != nil {
		return "", err
	}
	var env []string
	for _, role := range []string{"GIT_AUTHOR", "GIT_COMMITTER"} {
		env = append(env, role+"_NAME=Waybill release", role+"_EMAIL=release@waybill.invalid", role+"_DATE="+s.date)
	}
	return output(ctx, s.source, env, "git", "commit-tree", "--no-gpg-sign", "-p", "HEAD", "-m", message, tree)
}

// commitRelease creates the release commit from the staged files, tags it for each module and makes it HEAD.
func (s *stage) commitRelease(ctx context.Context) error {
	tags := s.tags()
	commit, err := s.commitIndex(ctx, "", "release: "+tags[len(tags)-1])
	if err != nil {
		return err
	}
	if err := s.tag(ctx, commit, tags...); err != nil {
		return err
	}
	_, err = git(ctx, s.source, "reset", "--quiet", commit)
	return err
}

func (s *stage) tag(ctx context.Context, commit string, tags ...string) error {
	for _, tag := range tags {
		if _, err := git(ctx, s.source, "update-ref", "refs/tags/"+tag, commit); err != nil {
			return err
		}
	}
	return nil
}

// bundleTags writes tags.bundle. It omits the parent of the release commit, which the repository already has.
func (s *stage) bundleTags(ctx context.Context) error {
	_, err := git(ctx, s.source, "bundle", "create", filepath.Join(s.dist, "tags.bundle"), "--tags", "^HEAD~")
	return err
}
