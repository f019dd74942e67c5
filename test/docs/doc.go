// Package docs checks that the links and test names in the Markdown pages, and the references to those pages in source
// files, refer to things that exist.
package docs
