package applications

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"regexp"
	"testing"

	"quorate/test/eventually"
)

// zabbix is the server and its frontend. Its users send values to one item, and read them by the frontend's API.
type zabbix struct {
	site
	api        api
	trapper    int // trapper is the server's port.
	auth, item string
}

const zabbixDatabase = "--encoding Unicode --template template0"

// The server starts no process that would poll, discover or alert anything.
const (
	zabbixConfig = `ListenIP=127.0.0.1
ListenPort=%d
LogType=console
PidFile=%[2]s/zabbix.pid
SocketDir=%[2]s
TmpDir=%[2]s
AllowRoot=1
AllowUnsupportedDBVersions=1
DBHost=127.0.0.1
DBPort=%s
DBName=%[4]s
DBUser=%[4]s
DBPassword=%s
StartPollers=0
StartPollersUnreachable=0
StartHTTPPollers=0
StartODBCPollers=0
StartProxyPollers=0
StartPingers=0
StartDiscoverers=0
`
	zabbixFrontendConfig = `<?php
$DB = ['TYPE' => 'POSTGRESQL', 'SERVER' => '127.0.0.1', 'PORT' => '%s', 'DATABASE' => '%[2]s', 'USER' => '%[2]s', 'PASSWORD' => '%s'];
$ZBX_SERVER = '127.0.0.1';
$ZBX_SERVER_PORT = '%d';
`
)

func (z *zabbix) install(t *testing.T) {
	z.api, z.trapper = api{port: freePort(t)}, freePort(t)
	z.write(t, "zabbix_server.conf", zabbixConfig, z.trapper, z.dir, z.port, z.role, password)
	z.run(t, "cp", "-r", z.debian("usr/share/zabbix"), "frontend")
	// Debian's frontend has no setting for the place of its configuration.
	z.run(t, "sed", "-i", "s|/etc/zabbix/|"+z.dir+"/|", "frontend/include/classes/core/CConfigFile.php")
	z.write(t, "zabbix.conf.php", zabbixFrontendConfig, z.port, z.role, password, z.trapper)
	for _, name := range []string{"schema", "images", "data"} {
		script := z.run(t, "zcat", z.debian("usr/share/zabbix-server-pgsql/"+name+".sql.gz"))
		if name == "data" {
			script = batched(script)
		}
		z.write(t, name+".sql", "%s\n", script)
		z.psql(t, "-f", name+".sql")
	}
	z.startFrontend(t)
	z.configure(t)
	z.startServer(t)
}

// batched has psql send 200 INSERT statements of a script in each request. Zabbix's data are 130 000 statements
// in one transaction, and a round trip for each would take most of the test's time.
func batched(script string) string {
	count := 0
	return regexp.MustCompile(`;\nINSERT INTO `).ReplaceAllStringFunc(script, func(boundary string) string {
		if count++; count%200 == 0 {
			return boundary
		}
		return `\` + boundary
	})
}

// configure replaces the host that a new installation monitors with one that only takes values.
func (z *zabbix) configure(t *testing.T) {
	must := func(method string, params, result any) {
		t.Helper()
		if err := z.call(t.Context(), method, params, result); err != nil {
			t.Fatal(err)
		}
	}
	var monitored []struct{ HostID string }
	var created struct{ GroupIDs, HostIDs, ItemIDs []string }
	must("user.login", object{"username": "Admin", "password": "zabbix"}, &z.auth)
	must("host.get", object{"output": []string{"hostid"}}, &monitored)
	for _, host := range monitored {
		must("host.delete", []string{host.HostID}, &created)
	}
	must("hostgroup.create", object{"name": "shops"}, &created)
	must("host.create", object{"host": "shop", "groups": []object{{"groupid": created.GroupIDs[0]}}}, &created)
	const trapper, unsigned = 2, 3
	must("item.create", object{"hostid": created.HostIDs[0], "name": "orders", "key_": "orders", "type": trapper, "value_type": unsigned}, &created)
	z.item = created.ItemIDs[0]
}

func (z *zabbix) call(ctx context.Context, method string, params, result any) error {
	request := object{"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
	if z.auth != "" {
		request["auth"] = z.auth
	}
	var answer struct{ Result, Error json.RawMessage }
	if err := z.api.call(ctx, http.MethodPost, "/api_jsonrpc.php", request, &answer); err != nil {
		return fmt.Errorf("%s: %w", method, err)
	}
	if answer.Error != nil {
		return fmt.Errorf("%s: %s", method, answer.Error)
	}
	return json.Unmarshal(answer.Result, result)
}

func (z *zabbix) start(t *testing.T) {
	z.startFrontend(t)
	z.startServer(t)
}

func (z *zabbix) startFrontend(t *testing.T) {
	args := []string{"-n", "-d", "display_errors=0", "-d", "extension_dir=" + filepath.Dir(z.find(t, "usr/lib/php/*/pgsql.so"))}
	for _, extension := range []string{"bcmath", "ctype", "gettext", "mbstring", "pgsql", "xml"} {
		args = append(args, "-d", "extension="+extension)
	}
	z.serve(t, z.find(t, "usr/bin/php[0-9]*"), append(args, "-S", fmt.Sprint("127.0.0.1:", z.api.port), "-t", "frontend")...)
	z.api.await(t, "/robots.txt")
}

// startServer returns when the server takes values. The value 0 belongs to no request.
func (z *zabbix) startServer(t *testing.T) {
	z.serve(t, z.debian("usr/sbin/zabbix_server"), "--foreground", "--config", z.file("zabbix_server.conf"))
	eventually.NoError(t, hangsAfter, "Zabbix takes values", func(ctx context.Context) error { return z.request(ctx, 0) })
}

func (z *zabbix) request(ctx context.Context, n int) error {
	sender := z.command(ctx, z.debian("usr/bin/zabbix_sender"), "-z", "127.0.0.1", "-p", fmt.Sprint(z.trapper), "-s", "shop", "-k", "orders", "-o", fmt.Sprint(n))
	if out, err := sender.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

func (z *zabbix) shown(ctx context.Context) (values []string, _ error) {
	var history []struct{ Value string }
	err := z.call(ctx, "history.get", object{"itemids": z.item}, &history)
	for _, h := range history {
		if h.Value != "0" {
			values = append(values, h.Value)
		}
	}
	return values, err
}
