// Command godoc prints the API reference of the package in a directory as Markdown, for the documentation site.
package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/doc"
	"go/doc/comment"
	"go/format"
	"go/parser"
	"go/printer"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

func main() {
	text, err := reference(os.Args[1])
	if err != nil {
		fmt.Fprintln(os.Stderr, "godoc:", err)
		os.Exit(1)
	}
	fmt.Fprint(os.Stdout, text)
}

// page accumulates the Markdown of a package.
type page struct {
	text  strings.Builder
	files *token.FileSet
	pkg   *doc.Package
	err   error
}

// reference returns the Markdown for the package in dir, which is relative to the repository's root.
func reference(dir string) (string, error) {
	p := page{files: token.NewFileSet()}
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		return "", err
	}
	files := make([]*ast.File, len(paths))
	for i, path := range paths {
		if files[i], err = parser.ParseFile(p.files, path, nil, parser.ParseComments); err != nil {
			return "", err
		}
	}
	if p.pkg, err = doc.NewFromFiles(p.files, files, "github.com/waybill-mq/waybill/"+dir); err != nil {
		return "", err
	}
	fmt.Fprintf(&p.text, "```go\nimport %q\n```\n\n", p.pkg.ImportPath)
	p.describe(p.pkg.Doc, p.pkg.Examples)
	p.values(p.pkg.Consts, p.pkg.Vars)
	p.functions("##", "", p.pkg.Funcs)
	for _, t := range p.pkg.Types {
		fmt.Fprintf(&p.text, "## %s\n\n", t.Name)
		p.code(t.Decl)
		p.describe(t.Doc, t.Examples)
		p.values(t.Consts, t.Vars)
		p.functions("###", "", t.Funcs)
		p.functions("###", t.Name+".", t.Methods)
	}
	return p.text.String(), p.err
}

func (p *page) values(constants, variables []*doc.Value) {
	for _, v := range slices.Concat(constants, variables) {
		p.code(v.Decl)
		p.describe(v.Doc, nil)
	}
}

func (p *page) functions(heading, receiver string, all []*doc.Func) {
	for _, f := range all {
		fmt.Fprintf(&p.text, "%s %s%s\n\n", heading, receiver, f.Name)
		p.code(f.Decl)
		p.describe(f.Doc, f.Examples)
	}
}

// describe writes a doc comment as HTML, which needs no escaping for a Markdown dialect, and then the examples.
func (p *page) describe(text string, examples []*doc.Example) {
	html := comment.Printer{HeadingLevel: 2, DocLinkURL: func(*comment.DocLink) string { return "" }}
	styleCode := strings.NewReplacer("<pre>", "<pre><code>", "</pre>", "</code></pre>")
	fmt.Fprintf(&p.text, "<div>\n%s</div>\n\n", styleCode.Replace(string(html.HTML(p.pkg.Parser().Parse(text)))))
	for _, e := range examples {
		fmt.Fprintf(&p.text, "<details markdown>\n<summary>Example %s</summary>\n\n", e.Suffix)
		p.code(&printer.CommentedNode{Node: e.Code, Comments: e.Comments})
		p.text.WriteString("</details>\n\n")
	}
}

func (p *page) code(node any) {
	p.text.WriteString("```go\n")
	p.err = errors.Join(p.err, format.Node(&p.text, p.files, node))
	p.text.WriteString("\n```\n\n")
}
