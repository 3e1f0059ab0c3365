package compat

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The types that pass from one program to the next are found in the source, since most are not exported and a list of
// them would be forgotten.
var (
	// savedName matches the name of such a type.
	savedName = regexp.MustCompile(`^[sS]aved`)
	// savingFunction matches the generic functions whose type argument is one.
	savingFunction = regexp.MustCompile(`/(handover\.\w+|synth\.(Resumed|At)|jobfs\.stream)$`)
	// In talkingPackage, whatever a decodingFunction reads comes from an earlier daemon, a keeper or a shim.
	talkingPackage = regexp.MustCompile(`^missingos/(fs(/(synth|datafs(/internal/\w+)?|keeper|` +
		`internal/selfcall))?|scheduler/driver(/(shim|proxy|network|mapreduce))?)$`)
	decodingFunction = regexp.MustCompile(`(json\.Unmarshal|json\.Decoder\)\.Decode|shim\.Conn\)\.Receive|\.readJSON)$`)
)

// A listedPackage is a part of the output of go list.
type listedPackage struct {
	ImportPath, Dir, Export string
	GoFiles                 []string
}

// restartTypes returns those types of the module in dir, by names such as "fs/datafs.savedHandle".
func restartTypes(t *testing.T, dir string) map[string]types.Type {
	packages, fset := listPackages(t, dir), token.NewFileSet()
	config := types.Config{Importer: importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(packages[path].Export)
	})}
	found := typeSet{}
	for path, p := range packages {
		if !strings.HasPrefix(path, "missingos/") || !maySave(t, p) {
			continue
		}
		var files []*ast.File
		for _, name := range p.GoFiles {
			file, err := parser.ParseFile(fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			must(t, err)
			files = append(files, file)
		}
		info := &types.Info{
			Types: map[ast.Expr]types.TypeAndValue{}, Instances: map[*ast.Ident]types.Instance{},
			Defs: map[*ast.Ident]types.Object{}, Uses: map[*ast.Ident]types.Object{},
		}
		_, err := config.Check(path, fset, files, info)
		must(t, err)
		for _, file := range files {
			for _, decl := range file.Decls {
				found.search(path, decl, info)
			}
		}
	}
	delete(found, "scheduler/driver/image.savedImage") // the output of docker save
	return found
}

func listPackages(t *testing.T, dir string) map[string]listedPackage {
	list := exec.CommandContext(t.Context(), "go", "list", "-export", "-deps", "-buildvcs=false",
		"-json=ImportPath,Dir,Export,GoFiles", "./cmd/dcd")
	list.Dir, list.Stderr = dir, os.Stderr
	out, err := list.Output()
	must(t, err)
	packages := map[string]listedPackage{}
	for in := json.NewDecoder(bytes.NewReader(out)); in.More(); {
		var p listedPackage
		must(t, in.Decode(&p))
		packages[p.ImportPath] = p
	}
	return packages
}

// maySave spares most packages the type check.
func maySave(t *testing.T, p listedPackage) bool {
	for _, name := range p.GoFiles {
		text, err := os.ReadFile(filepath.Join(p.Dir, name))
		must(t, err)
		for _, sign := range []string{"saved", "Saved", "handover.", "synth."} {
			if bytes.Contains(text, []byte(sign)) {
				return true
			}
		}
	}
	return talkingPackage.MatchString(p.ImportPath)
}

type typeSet map[string]types.Type

// search adds the types that one declaration of a package defines, saves or decodes.
func (s typeSet) search(path string, decl ast.Decl, info *types.Info) {
	place := path
	if f, ok := decl.(*ast.FuncDecl); ok {
		place += "." + f.Name.Name
	}
	function := func(e ast.Expr) string {
		if selector, ok := e.(*ast.SelectorExpr); ok {
			e = selector.Sel
		}
		name, _ := e.(*ast.Ident)
		if f, ok := info.Uses[name].(*types.Func); ok {
			return f.FullName()
		}
		return ""
	}
	for node := range ast.Preorder(decl) {
		switch node := node.(type) {
		case *ast.TypeSpec:
			if savedName.MatchString(node.Name.Name) {
				s.add(place, info.Defs[node.Name].Type())
			}
		case *ast.Ident:
			if instance, ok := info.Instances[node]; ok && savingFunction.MatchString(function(node)) {
				s.add(place, instance.TypeArgs.At(0))
			}
		case *ast.CallExpr:
			if talkingPackage.MatchString(path) && decodingFunction.MatchString(function(node.Fun)) {
				s.add(place, info.TypeOf(node.Args[len(node.Args)-1]))
			}
		}
	}
}

// add records the struct that t is, points to or holds. One without a name is called after the place of its use.
func (s typeSet) add(place string, t types.Type) {
	switch u := t.Underlying().(type) {
	case interface{ Elem() types.Type }:
		s.add(place, u.Elem())
	case *types.Struct:
		if named, ok := types.Unalias(t).(*types.Named); ok {
			place = named.String()
		}
		if name, ours := strings.CutPrefix(place, "missingos/"); ours && u.NumFields() > 0 {
			s[name] = t
		}
	}
}
