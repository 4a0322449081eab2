title: Volumes and files
compose: |
  x-base: &base {image: "busybox:local", command: [sleep, "3600"], stop_grace_period: 100ms}
  services:
    writer:
      <<: *base
      environment: {RELEASE: "${RELEASE}"}
      volumes:
        - data:/data
        - /anonymous
        - filled:/bin
        - ./shared:/shared
        - ./settings.ini:/settings.ini
        - ./state.db:/state.db
    empty: {<<: *base, volumes: [{type: volume, source: bare, target: /var, volume: {nocopy: true}}]}
    reader:
      <<: *base
      environment: {RELEASE: "${RELEASE}"}
      volumes:
        - data:/data:ro
        - ./shared/uploads:/uploads:ro
        - ./site:/root:ro
        - ./run.sh:/run.sh:ro
        - ./id.key:/id.key:ro
        - {type: bind, source: /etc/os-release, target: /machine, read_only: true, consistency: cached, bind: {create_host_path: false}}
        - {type: tmpfs, target: /small, tmpfs: {size: 1m, mode: 0700}}
      tmpfs: [/scratch, "/programs:exec,size=2m", "/owned:uid=1000,gid=1000,mode=0750"]
      secrets: [password, {source: token, target: /token, uid: "1000", gid: "2000", mode: 0440}]
      configs: [greeting, {source: greeting, target: /etc/greeting, uid: "5", gid: "6", mode: 0640}]
  volumes:
    data: {labels: {kind: data}}
    filled:
    bare: {driver: local}
  secrets:
    password: {file: password.txt}
    token: {environment: TOKEN}
  configs:
    greeting: {content: "hello ${RELEASE}"}
steps:
  - files:
      .env: "RELEASE=1\nTOKEN=abc\n"
      shared/uploads/old.txt: old
      shared/notes.txt: one
      site/index.html: one
      site/gone.html: gone
      settings.ini: "a=1\n"
      state.db: "first\n"
      run.sh: "#!/bin/sh\necho ran\n"
      id.key: private
      password.txt: s3cret
    see:
      - {what: "A project with files and volumes deploys.", expect: succeeds}
      - {what: "A volume is writable.", service: writer, run: "echo kept > /data/file; echo kept > /anonymous/file; echo $?", expect: "0"}
      - {what: "A volume with `:ro` is not.", service: reader, run: touch /data/x, expect: ".*Read-only file system"}
      - {what: "A new volume starts with the image's files.", service: writer, run: ls /bin/sh, expect: /bin/sh}
      - what: "`nocopy` keeps the image's files out of a volume."
        service: empty
        inspect: "[{{range .HostConfig.Mounts}}{{with .VolumeOptions}}{{.NoCopy}}{{end}}{{end}}]"
        expect: \[true\]
      - {what: "A writable folder has the project's files.", service: writer, run: "cat /shared/notes.txt; echo new > /shared/uploads/new.txt", expect: one}
      - {what: "A file without `:ro` is writable.", service: writer, run: "echo saved >> /state.db; echo b=2 > /settings.ini; cat /settings.ini", expect: b=2}
      - {what: "A script stays executable.", service: reader, run: /run.sh, expect: ran}
      - {what: "A key keeps mode 600.", service: reader, run: stat -Lc %a /id.key, expect: "600"}
      - {what: "A path of the machine is mounted.", service: reader, run: grep -c ^ID= /machine, expect: "1"}
      - {what: "`tmpfs` is in memory, and runs no programs.", service: reader, run: "stat -fc %T /scratch; cp /run.sh /scratch/; /scratch/run.sh 2> /dev/null || echo no", expect: tmpfs no}
      - {what: "`tmpfs` with `exec` runs programs.", service: reader, run: "cp /run.sh /programs/; /programs/run.sh", expect: ran}
      - {what: "`tmpfs` with `size`, in both forms.", service: reader, run: "df -k /small /programs | awk 'NR > 1 {print $2}'", expect: 1024 2048}
      - {what: "`tmpfs` with `mode`, `uid` and `gid`.", service: reader, run: "stat -c %a /small; stat -c '%a %u %g' /owned", expect: 700 750 1000 1000}
      - {what: "A secret from a file is in `/run/secrets`.", service: reader, run: cat /run/secrets/password, expect: s3cret}
      - {what: "A secret from a variable, with `target`, `uid`, `gid` and `mode`.", service: reader, run: "cat /token; stat -Lc ' %a %u %g' /token", expect: abc 440 1000 2000}
      - {what: "A config with `content`, with and without `target`.", service: reader, run: "cat /greeting; echo; cat /etc/greeting; stat -Lc ' %a %u %g' /etc/greeting", expect: hello 1 hello 1 640 5 6}
  - see:
      - {what: "Two services share a volume.", service: reader, run: cat /data/file, expect: kept}
      - {what: "A folder inside another service's folder has the same files.", service: reader, run: ls /uploads, expect: new.txt old.txt}
  - files:
      .env: "RELEASE=2\nTOKEN=abc\n"
      site/index.html: two
      shared/notes.txt: two
      password.txt: changed
    see:
      - {what: "A volume keeps its data in an update.", service: writer, run: echo $RELEASE; cat /data/file, expect: 2 kept}
      - {what: "An anonymous volume keeps its data in an update.", service: writer, run: cat /anonymous/file, expect: kept}
      - {what: "A writable folder keeps the container's files in an update.", service: writer, run: cat /shared/uploads/new.txt, expect: new}
      - {what: "An edit of a writable folder arrives.", service: writer, run: cat /shared/notes.txt, expect: two}
      - {what: "What a container wrote to a mounted database file outlives an update.", service: writer, run: cat /state.db, expect: first saved}
      - what: What a container wrote to a mounted text file outlives an update.
        service: writer
        run: cat /settings.ini
        expect: b=2
      - {what: "An edit of a `:ro` folder arrives.", service: reader, run: cat /root/index.html, expect: two}
      - {what: "A changed secret and config arrive.", service: reader, run: cat /run/secrets/password; echo; cat /greeting, expect: changed hello 2}
