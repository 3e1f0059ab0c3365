package main

import (
	"compress/gzip"
	"errors"
	"go/token"
	"go/types"
	"io"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/gcexportdata"
)

// A baseline is the compressed export data of one synthetic package, which has an object named "API PATH NAME" for each
// exported object of the module. The apidiff command writes export data for each package instead. That repeats the
// types of the dependencies in each, and is about seven times as large.
const (
	syntheticPath = "baseline"
	objectPrefix  = "API " // makes the name an exported one
)

func writeBaseline(w io.Writer, m *module) error {
	all := types.NewPackage(syntheticPath, syntheticPath)
	for _, p := range m.Packages {
		for _, name := range p.Scope().Names() {
			if token.IsExported(name) {
				all.Scope().Insert(copyObject(p.Scope().Lookup(name), all, objectPrefix+p.Path()+" "+name))
			}
		}
	}
	z, err := gzip.NewWriterLevel(w, gzip.BestCompression)
	if err != nil {
		return err
	}
	// Without a file set no positions are written, so the file does not depend on where the source was.
	return errors.Join(gcexportdata.Write(z, nil, all), z.Close())
}

func readBaseline(r io.Reader, modulePath string) (*apidiff.Module, error) {
	z, err := gzip.NewReader(r)
	if err != nil {
		return nil, err
	}
	pkgs := map[string]*types.Package{}
	all, err := gcexportdata.Read(z, token.NewFileSet(), pkgs, syntheticPath)
	if err != nil {
		return nil, err
	}
	m := &apidiff.Module{Path: modulePath}
	listed := map[string]bool{}
	for _, long := range all.Scope().Names() {
		path, name, _ := strings.Cut(strings.TrimPrefix(long, objectPrefix), " ")
		if pkgs[path] == nil { // it declares no types
			pkgs[path] = types.NewPackage(path, path[strings.LastIndex(path, "/")+1:])
		}
		if !listed[path] {
			listed[path] = true
			m.Packages = append(m.Packages, pkgs[path])
		}
		// Reading has already declared the types in their packages, and Insert leaves those alone.
		pkgs[path].Scope().Insert(copyObject(all.Scope().Lookup(long), pkgs[path], name))
	}
	return m, nil
}

// copyObject returns obj under another name in another package. A type is represented by a variable of that type.
func copyObject(obj types.Object, pkg *types.Package, name string) types.Object {
	switch obj := obj.(type) {
	case *types.Const:
		return types.NewConst(token.NoPos, pkg, name, obj.Type(), obj.Val())
	case *types.Func:
		return types.NewFunc(token.NoPos, pkg, name, obj.Signature())
	default:
		return types.NewVar(token.NoPos, pkg, name, obj.Type())
	}
}
