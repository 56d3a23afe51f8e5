package main

import (
	"fmt"
	"io"
	"log/slog"

	"github.com/spf13/cobra"

	"quorate/sidecar/status/site"
)

const instanceFlag = "instance"

func addInstanceFlag(cmd *cobra.Command) {
	cmd.Flags().String(instanceFlag, "", "`name` of the instance, on a machine with several clusters; default: $"+site.InstanceVariable)
	// This fails only for a flag that does not exist.
	_ = cmd.RegisterFlagCompletionFunc(instanceFlag, func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		return site.InstanceNames(), cobra.ShellCompDirectiveNoFileComp
	})
}

// chooseSite returns the site that the flag or the environment names, or else the one whose configuration file is given.
func chooseSite(cmd *cobra.Command, file string) (site.Site, error) {
	at := site.Here()
	if f := cmd.Flag(instanceFlag); f.Changed {
		at.Instance = f.Value.String()
	}
	if err := at.Validate(); err != nil {
		return site.Site{}, &usageError{err}
	}
	if owner, ok := site.OfFile(file); ok && owner.Instance != at.Instance {
		if at.Instance != "" {
			return site.Site{}, &usageError{fmt.Errorf("%s is the file of %s, but --instance or %s names %s: leave one of them out", file, owner, site.InstanceVariable, at)}
		}
		at.Instance = owner.Instance
	}
	return at, nil
}

// siteError is an error whose fixes are those for a site.
type siteError struct {
	err error
	at  site.Site
}

func (e *siteError) Error() string { return e.at.RewriteAll(e.err.Error()) }
func (e *siteError) Unwrap() error { return e.err }

func atSite(at site.Site, err error) error {
	if err == nil {
		return nil
	}
	return &siteError{err, at}
}

// siteWriter adapts the fixes in what is printed to a site. Each write must have whole lines.
type siteWriter struct {
	w  io.Writer
	at site.Site
}

func (w siteWriter) Write(p []byte) (int, error) {
	if _, err := io.WriteString(w.w, w.at.RewriteAll(string(p))); err != nil {
		return 0, err
	}
	return len(p), nil
}

// siteAttr adapts the fixes in an attribute of a log record to a site.
func siteAttr(at site.Site, a slog.Attr) slog.Attr {
	switch a.Value.Kind() {
	case slog.KindString:
		a.Value = slog.StringValue(at.RewriteAll(a.Value.String()))
	case slog.KindAny:
		if err, ok := a.Value.Any().(error); ok && (at.Instance != "" || at.Pod != "") {
			a.Value = slog.AnyValue(atSite(at, err))
		}
	}
	return a
}
