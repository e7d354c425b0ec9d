# SPDX-License-Identifier: Apache-2.0
# Sets up the storage hosts of one qbd cluster, their drives and the cluster's configuration.
# docs/guide/deploy.md explains it. A second run reports no change.
#
# The variables of each host in the group `qbd`:
#   qbd_drives        A list of drives or directories. Empty drives are ERASED without a question.
#   qbd_host_options  Optional: a list of options for init and join, such as [--rack, r1].
#   qbd_disk_options  Optional: a list of options for the disks, such as [--class, nvme].
# The variables of the whole group:
#   qbd_package       Optional: the Debian package on this machine, for hosts that lack qbd.
#   qbd_config        Optional: a file from `qbd config export` on this machine.
#   qbd_passwords     Optional: maps operators of the web page to their passwords. Use a vault.
- name: Set up qbd
  hosts: qbd
  gather_facts: false
  any_errors_fatal: true
  vars:
    disk_arguments: "{{ ['--yes'] + qbd_disk_options | default([]) + qbd_drives }}"
    host_arguments: "{{ ['--name', inventory_hostname_short] + qbd_host_options | default([]) }}"
    members: >-
      {{ ansible_play_hosts | map('extract', hostvars) | selectattr('membership.rc', 'eq', 0)
         | map(attribute='inventory_hostname') | list }}
    # This host gives the orders. A new cluster is founded only if no host has one.
    first: "{{ (members + ansible_play_hosts) | first }}"
  tasks:
    - name: Refuse a run without all hosts, which could found a second cluster
      ansible.builtin.assert:
        that: ansible_play_hosts | length == groups.qbd | length
        quiet: true
      run_once: true

    # An upgrade needs `qbd host restart` on one host after the other, so it is not done here.
    - name: Look for the program
      ansible.builtin.shell: command -v qbd
      register: program
      changed_when: false
      failed_when: program.rc != 0 and qbd_package is not defined

    - name: Install the package
      when: program.rc != 0
      block:
        - name: Copy the package
          ansible.builtin.copy: {src: "{{ qbd_package }}", dest: /var/cache/qbd.deb, mode: "0644"}
        - name: Install it
          ansible.builtin.apt: {deb: /var/cache/qbd.deb}

    - name: Find the hosts that belong to a cluster
      ansible.builtin.command: qbd host name
      register: membership
      changed_when: false
      failed_when: membership.rc != 0 and 'is not in a cluster' not in membership.stderr
        and 'No such file' not in membership.stderr

    # The command also finishes an interrupted founding. Further drives are added below.
    - name: Found the cluster
      ansible.builtin.command:
        argv: >-
          {{ ['qbd', 'cluster', 'init', '--yes'] + host_arguments + qbd_disk_options | default([])
             + qbd_drives[:1] }}
      when: inventory_hostname == first and members | length < 2
      register: founding
      changed_when: "'nothing was changed' not in founding.stdout"
      failed_when: false
      no_log: true  # The output has a token.

    - name: Check the founding
      ansible.builtin.assert:
        that: founding.rc | default(1) == 0
        fail_msg: "{{ founding.stderr | default('qbd cluster init has not run') }}"
        quiet: true
      when: founding is not skipped

    - name: List the hosts of the cluster
      ansible.builtin.command: qbd host list --json
      delegate_to: "{{ first }}"
      run_once: true
      register: known
      changed_when: false

    - name: Join the cluster
      when: >-
        inventory_hostname_short not in known.stdout | from_json | selectattr('disks')
        | map(attribute='name') or membership.rc != 0 and inventory_hostname != first
      block:
        - name: Create a token
          ansible.builtin.command: qbd cluster token
          delegate_to: "{{ first }}"
          register: token
          changed_when: true
          no_log: true
        # Without no_log, Ansible writes the input of a command to the host's system log. With it,
        # Ansible hides the error too, so a second task shows that.
        - name: Join with the token
          ansible.builtin.command:
            argv: "{{ ['qbd', 'cluster', 'join', '-'] + host_arguments + disk_arguments }}"
            stdin: "{{ token.stdout }}"
          throttle: 1
          register: joining
          changed_when: "'nothing was changed' not in joining.stdout"
          failed_when: false
          no_log: true
        - name: Check the join
          ansible.builtin.assert:
            that: joining.rc | default(1) == 0
            fail_msg: "{{ joining.stderr | default('qbd cluster join has not run') }}"
            quiet: true

    - name: Add the drives
      ansible.builtin.command:
        argv: "{{ ['qbd', 'disk', 'add'] + disk_arguments }}"
      register: adding
      changed_when: "'nothing was changed' not in adding.stdout"

    # Without --yes, the command refuses a file that reduces a protection.
    - name: Apply the configuration
      ansible.builtin.command:
        cmd: qbd config apply - --json
        stdin: "{{ lookup('file', qbd_config) | string }}"
      when: inventory_hostname == first and qbd_config is defined
      register: applying
      changed_when: applying.rc == 0 and (applying.stdout | from_json).changed

    - name: Add the operators
      ansible.builtin.command:
        argv: [qbd, user, add, "{{ item }}", --json]
        stdin: "{{ qbd_passwords[item] | string }}"
      loop: "{{ qbd_passwords | default({}) | list }}"
      when: inventory_hostname == first
      register: user
      changed_when: user.rc == 0 and (user.stdout | from_json).changed
      failed_when: false
      no_log: true

    - name: Check the operators
      ansible.builtin.assert:
        that: failures | length == 0
        fail_msg: "{{ failures | map(attribute='stderr') | join(' ') }}"
        quiet: true
      vars:
        failures: "{{ user.results | default([]) | rejectattr('rc', 'eq', 0) | list }}"
      when: inventory_hostname == first
