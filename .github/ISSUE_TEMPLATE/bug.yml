name: Bug report
description: Something does not work as documented. Report vulnerabilities privately, as SECURITY.md describes.
labels: [bug]
body:
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: If one container cannot reach another, include the output of `trunkline explain -v SOURCE DESTINATION`.
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: The commands that you ran, or your Compose file.
    validations:
      required: true
  - type: textarea
    id: report
    attributes:
      label: Output of `sudo trunkline bug-report`
      description: Read it first, because it contains names and IP addresses. You can also attach it as a file.
  - type: textarea
    id: log
    attributes:
      label: Debug log
      description: >-
        If the problem involves your router, DHCP or a `.local` name, run `sudo systemctl edit trunkline`, add
        `Environment=TRUNKLINE_LOG=debug` below `[Service]`, and run `sudo systemctl restart trunkline`. Repeat the
        problem, and attach the output of `sudo journalctl -u trunkline --since -10min`. It contains names and
        addresses, but no keys or passwords. Afterward, remove the line and restart the daemon again.
