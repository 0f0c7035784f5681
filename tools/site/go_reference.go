// Prints the API reference of the Go packages in the given directories, as Markdown. It uses go/doc,
// the library behind `go doc` and pkg.go.dev. Neither of those writes a static page with examples.
package main

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/doc"
	"go/doc/comment"
	"go/format"
	"go/parser"
	"go/token"
	"log"
	"os"
	"path/filepath"
)

var positions = token.NewFileSet()

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func load(directory string) *doc.Package {
	found := must(build.ImportDir(directory, 0))

	var files []*ast.File
	for _, names := range [][]string{found.GoFiles, found.XTestGoFiles} {
		for _, name := range names {
			path := filepath.Join(directory, name)
			files = append(files, must(parser.ParseFile(positions, path, nil, parser.ParseComments)))
		}
	}
	return must(doc.NewFromFiles(positions, files, found.Name))
}

// A page prints one package. An anchor is a qualified name, such as pawl.Client.Do.
type page struct{ *doc.Package }

func (p page) link(link *comment.DocLink) string {
	name := p.Name
	if link.ImportPath != "" {
		if name = filepath.Base(link.ImportPath); name != "pawl" {
			return link.DefaultURL("https://pkg.go.dev")
		}
	}
	if link.Recv != "" {
		name += "." + link.Recv
	}
	return "#" + name + "." + link.Name
}

func (p page) text(text string) {
	printer := comment.Printer{DocLinkURL: p.link}
	fmt.Printf("%s\n", printer.Markdown(p.Parser().Parse(text)))
}

func code(node any) {
	fmt.Println("```go")
	must(0, format.Node(os.Stdout, positions, node))
	fmt.Print("\n```\n\n")
}

func (p page) examples(examples []*doc.Example) {
	for _, example := range examples {
		fmt.Print("<details class=\"example\" markdown><summary>Example</summary>\n\n")
		p.text(example.Doc)
		code(example.Play)
		if example.Output != "" {
			fmt.Printf("Output:\n\n```text\n%s```\n\n", example.Output)
		}
		fmt.Print("</details>\n\n")
	}
}

func (p page) values(values []*doc.Value) {
	for _, value := range values {
		for _, name := range value.Names {
			fmt.Printf("<a id=\"%s.%s\"></a>", p.Name, name)
		}
		fmt.Print("\n\n")
		code(value.Decl)
		p.text(value.Doc)
	}
}

func (p page) functions(heading, receiver string, functions []*doc.Func) {
	for _, function := range functions {
		name := receiver + function.Name
		fmt.Printf("%s func %s {#%s.%s}\n\n", heading, name, p.Name, name)
		code(function.Decl)
		p.text(function.Doc)
		p.examples(function.Examples)
	}
}

func main() {
	fmt.Print("# Go API\n\nThe [guide](../bindings/go/README.md) shows how to install and use this module.\n\n")
	for _, directory := range os.Args[1:] {
		p := page{load(directory)}
		fmt.Printf("## package %s\n\n", p.Name)
		p.text(p.Doc)
		p.examples(p.Examples)
		p.values(append(p.Consts, p.Vars...))
		p.functions("###", "", p.Funcs)

		for _, t := range p.Types {
			fmt.Printf("### type %s {#%s.%[1]s}\n\n", t.Name, p.Name)
			code(t.Decl)
			p.text(t.Doc)
			p.examples(t.Examples)
			p.values(append(t.Consts, t.Vars...))
			p.functions("####", "", t.Funcs)
			p.functions("####", t.Name+".", t.Methods)
		}
	}
}
