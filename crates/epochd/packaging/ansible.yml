# Installs epochd on the Debian hosts of the inventory's group `epochd`, and forms a cluster of them.
# It needs epochctl on the control node. The manual's page Install lists the variables.
#
#   ansible-playbook -i INVENTORY ansible.yml -e epochd_package=FILE.deb -e epochd_keys=FOLDER
#
# A host gets only the package and the ticket. No node's folder or private key is stored anywhere else,
# so this play cannot bring wiped hosts back as an empty cluster: it fails, and names the restore.

- name: Make the ticket
  hosts: epochd
  gather_facts: false
  run_once: true
  tasks:
    - name: Check the variables
      ansible.builtin.assert:
        that:
          - epochd_package is defined and (epochd_package | expanduser) is file
          - epochd_keys is defined
        fail_msg: Set epochd_package to the .deb file, and epochd_keys to the folder for the cluster's keys.
        quiet: true

    # The ticket is not printed. A later task reads it from its file, so that no log shows it.
    - name: Store the ticket with the keys
      delegate_to: localhost
      become: false
      vars:
        ansible_become: false
      ansible.builtin.shell:
        cmd: epochctl cluster ticket --keys {{ epochd_keys | expanduser | realpath | quote }} >/dev/null
        creates: "{{ epochd_keys | expanduser | realpath }}/ticket"

- name: Install the nodes
  hosts: epochd
  gather_facts: false
  become: true
  # One host at a time: a newer package restarts its node, and the cluster needs the other nodes meanwhile.
  serial: 1
  tasks:
    - name: Note whether the node is ready
      ansible.builtin.uri: &readiness
        url: https://localhost:7600/readyz
        # The certificate needs no check, because the request stays on the host and carries no credentials.
        validate_certs: false
        use_proxy: false
      register: before
      failed_when: false

    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ epochd_package | expanduser | realpath }}"
        dest: /var/cache/epochd.deb
        mode: "0644"

    - name: Note whether the package is another one
      ansible.builtin.apt:
        deb: /var/cache/epochd.deb
      check_mode: true
      register: upgrade
      when: before.status | default(0) == 200

    # Without this wait, a second run would skip a node that the package has broken, and stop the next node.
    - name: Wait until the cluster tolerates this node's restart
      when: upgrade is changed
      delegate_to: localhost
      become: false
      vars:
        ansible_become: false
        address: "{{ hostvars[inventory_hostname].epochd_address | default(inventory_hostname) }}"
        folder: "{{ epochd_keys | expanduser | realpath }}"
      ansible.builtin.command:
        cmd: >-
          epochctl status -o json
          --endpoints {{ ('https://' ~ ('[' ~ address.strip('[]') ~ ']' if ':' in address else address) ~ ':7600') | quote }}
          {% for flag, variable, name in [('ca', 'CA', 'client-ca.pem'), ('token-file', 'TOKEN_FILE', 'operator.token')] %}
          {% if not lookup('ansible.builtin.env', 'EPOCHCTL_' ~ variable) and (folder ~ '/' ~ name) is file %}
          --{{ flag }} {{ (folder ~ '/' ~ name) | quote }}
          {% endif %}
          {% endfor %}
      register: cluster
      changed_when: false
      # A node that does not report `tolerated_failures` is judged by its verdict. A cluster of fewer than
      # three hosts never tolerates a restart, so it does not wait.
      until: >-
        cluster.rc == 0 and (groups.epochd | length < 3
        or (cluster.stdout | from_json).health.verdict == 'healthy'
        or (cluster.stdout | from_json).health.tolerated_failures | default(0, true) > 0)
      retries: 130
      delay: 5

    - name: Install the package
      ansible.builtin.apt:
        deb: /var/cache/epochd.deb

    - name: Start the node with the ticket
      ansible.builtin.command:
        cmd: epochd-setup --ticket -
        stdin: "{{ lookup('ansible.builtin.file', (epochd_keys | expanduser | realpath) ~ '/ticket') }}"
      register: setup
      changed_when: "'Nothing changed' not in setup.stdout"
      # Without `no_log`, Ansible would write the ticket to the host's journal. `no_log` hides errors too, so
      # the next task shows them.
      no_log: true
      failed_when: false

    - name: Report why the node did not start
      ansible.builtin.fail:
        msg: "{{ setup.stderr or setup.msg }}"
      when: setup.rc | default(0) != 0

    - name: Wait until the node is ready again
      ansible.builtin.uri: *readiness
      when: before.status | default(0) == 200
      register: after
      until: after.status == 200
      retries: 300
      delay: 1

- name: Form the cluster
  hosts: epochd
  gather_facts: false
  run_once: true
  tasks:
    # The command lists all hosts of the group, even under --limit.
    - name: Run epochctl cluster form
      delegate_to: localhost
      become: false
      vars:
        ansible_become: false
      ansible.builtin.command:
        cmd: >-
          epochctl cluster form -o json --keys {{ epochd_keys | expanduser | realpath | quote }}
          {% for host in groups.epochd %}{{ hostvars[host].epochd_address | default(host) | quote }} {% endfor %}
          {% for worker in [epochd_workers | default([])] | flatten %}--worker {{ worker | quote }} {% endfor %}
          {{ '--replace' if epochd_replace | default(false) | bool else '' }}
      register: form
      changed_when: form.rc == 0 and (form.stdout | from_json).changed
