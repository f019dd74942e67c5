// Package docs checks that the links and test names in the Markdown pages refer to things that exist.
package docs
