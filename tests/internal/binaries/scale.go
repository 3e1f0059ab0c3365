package binaries

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// scaled are the directories whose timeouts are scaled. dcctl's own timeouts only bound how long it waits for them.
var scaled = []string{"cmd/dcd", "cmd/dc-shim", "consensus", "fs", "scheduler", "srv", "storage"}

// unscaled are directories below those whose durations are no timeouts, but defaults and bounds of what users give.
var unscaled = []string{"scheduler/jobspec", "srv/pki"}

// margins are the constants that allow for the kernel's delays, which are no shorter in a test.
var margins = []string{"tickLag", "wakeLag", "kernelMargin"}

// writeOverlay writes the scaled source files below work, and returns the file that lists them for go build.
func writeOverlay(root, work string, scale Scale) (string, error) {
	var overlay struct{ Replace map[string]string }
	overlay.Replace = map[string]string{}
	visit := func(path string, entry fs.DirEntry, err error) error {
		name := strings.TrimPrefix(path, root+"/")
		switch {
		case err != nil:
			return err
		case slices.Contains(unscaled, name), entry.Name() == "testdata":
			return fs.SkipDir
		case !strings.HasSuffix(name, ".go"), strings.HasSuffix(name, "_test.go"), strings.HasSuffix(name, ".pb.go"):
			return nil
		}
		source, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		result, err := scaleSource(name, string(source), scale)
		if err != nil || result == string(source) {
			return err
		}
		overlay.Replace[path] = filepath.Join(work, strings.ReplaceAll(name, "/", "-")+".scaled")
		return os.WriteFile(overlay.Replace[path], []byte(result), 0o644)
	}
	for _, dir := range scaled {
		if err := filepath.WalkDir(filepath.Join(root, dir), visit); err != nil {
			return "", err
		}
	}
	text, err := json.Marshal(overlay)
	if err != nil {
		return "", err
	}
	file := filepath.Join(work, "overlay.json")
	return file, os.WriteFile(file, text, 0o644)
}

// scaleSource divides the durations of a Go file, and keeps its line numbers. A duration is time.Millisecond,
// time.Second or time.Minute in the declaration of a constant, or multiplied by a literal. Elsewhere, and as a divisor,
// these names are units. Hours are left alone, since they measure how long users' data is kept.
func scaleSource(name, source string, scale Scale) (string, error) {
	file, err := parser.ParseFile(token.NewFileSet(), name, source, parser.SkipObjectResolution)
	if err != nil {
		return "", err
	}
	var result strings.Builder
	copied := 0
	ast.PreorderStack(file, nil, func(node ast.Node, parents []ast.Node) bool {
		parent := &ast.BinaryExpr{}
		if len(parents) > 0 {
			if binary, ok := parents[len(parents)-1].(*ast.BinaryExpr); ok {
				parent = binary
			}
		}
		if (parent.Op == token.QUO || parent.Op == token.REM) && parent.Y == node {
			return false
		}
		if constant, ok := node.(*ast.ValueSpec); ok && slices.Contains(margins, constant.Names[0].Name) {
			return false
		}
		_, literal := parent.X.(*ast.BasicLit)
		if isUnit(node) && (literal && parent.Op == token.MUL || slices.ContainsFunc(parents, isConstant)) {
			begin, end := int(node.Pos()-file.FileStart), int(node.End()-file.FileStart)
			fmt.Fprintf(&result, "%s(%s/%d)", source[copied:begin], source[begin:end], scale)
			copied = end
		}
		return true
	})
	return result.String() + source[copied:], nil
}

func isUnit(node ast.Node) bool {
	selector, ok := node.(*ast.SelectorExpr)
	if !ok {
		return false
	}
	pkg, ok := selector.X.(*ast.Ident)
	return ok && pkg.Name == "time" && slices.Contains([]string{"Millisecond", "Second", "Minute"}, selector.Sel.Name)
}

func isConstant(node ast.Node) bool {
	declaration, ok := node.(*ast.GenDecl)
	return ok && declaration.Tok == token.CONST
}
